"""Renders each argument as ansible-core's module `template` does. Prints a JSON list, with null for a failure."""

import json
import sys
from pathlib import Path

from ansible.parsing.dataloader import DataLoader  # type: ignore[import-untyped]
from ansible.plugins.loader import init_plugin_loader  # type: ignore[import-untyped]
from ansible.template import Templar  # type: ignore[import-untyped]

HERE = Path(__file__).resolve().parent


def render(text: str) -> object:
    loader = DataLoader()
    templar = Templar(loader, loader.load_from_file(str(HERE / "vars.yml"))).copy_with_new_env(searchpath=[str(HERE)])
    try:
        return templar.do_template(text, escape_backslashes=False)
    except Exception as error:  # noqa: BLE001 - filters raise whatever Python does
        print(text, str(error)[-200:], file=sys.stderr)
        return None


init_plugin_loader()
print(json.dumps([render(text) for text in sys.argv[1:]]))
