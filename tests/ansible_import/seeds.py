"""seeds.py ECCLUSTER FIRST END: generates an Ansible project for each seed, in the current directory, and imports it.

A template of each role prints variables, hostvars and groups. ansible-core and eccfg have to render the same text for
every host, and `--verify` has to find no difference.
"""

import json
import random
import subprocess
import sys
from pathlib import Path

from ansible.inventory.manager import InventoryManager
from ansible.parsing.dataloader import DataLoader
from ansible.playbook.play import Play
from ansible.plugins.loader import init_plugin_loader
from ansible.template import Templar
from ansible.vars.hostvars import HostVars
from ansible.vars.manager import VariableManager

HOSTS = ["h1", "h2", "h3", "db.example.com", "w08", "w09", "w10"]
GROUPS = ["web", "db", "east", "live", "edge", "a_b"]
ROLES = ["app", "base"]
NAMES = ["a", "b", "c", "d", "e", "f"]
# Each value has a number in the place of N, so that it shows where it came from.
INI_VALUES = [
    *["N", "-N", "+N", "0N", "0xN", "N.5", "Ne2", "1_N", "tN", "true", "True", "None", "[N,True]", "[N,true]"],
    *["10.0.0.N", "N:30", "vN#x", "2024-01-N"],
    *["'t N'", "\"'N'\"", "\"{'k': [N, 'x']}\"", "'N # why'", '"a\\tN"', "\"'a\\tN'\"", "'{{ inventory_hostname }}N'"],
]
YAML_VALUES = [
    *["N", "0N", "N.50", "Ne2", "tN", "no", "'no'", "~", "N:30", "[N,x]"],
    *["{k: N, m: [on]}", "!unsafe '{{ N }}'", "'{{ N + 1 }}'", "'{{ [N] }}'", "'{{ group_names | length }}N'"],
    *[">\n  {{ N is odd }}", ">-\n  {{ N is odd }}", "|\n  {{ [N] }}", "|\n  N\n  {{ true }}", ">\n  {{ N }}"],
    "|\n  {% if N is odd %}True{% else %}False{% endif %}",
]
TEMPLATE = """
{% for name in NAMES %}
{{ name }}: {{ groups.all | sort | map('extract', hostvars) | map(attribute=name, default='-') | list | to_json }}
{% endfor %}
{% for group in groups %}
{{ group }}: {{ groups[group] if group in ORDERED else groups[group] | sort }}
{% endfor %}
{{ group_names }} {{ ansible_port | default('-') }}
""".replace("NAMES", repr(NAMES)) + "".join(
    f"{name} = {{{{ [{name} | default('-')] | to_json }}}}\n" for name in NAMES
)


class Generator:
    def __init__(self, seed, directory):
        self.random, self.directory, self.number = random.Random(seed), directory, 10

    def some(self, items, most):
        return self.random.sample(items, self.random.randint(0, min(most, len(items))))

    def value(self, forms):
        self.number += 1
        form = self.random.choice(forms)
        return form if form == "None" else form.replace("N", str(self.number))

    def yaml(self, names, indent=""):
        lines = "".join(f"{name}: {self.value(YAML_VALUES)}\n" for name in names).splitlines()
        return "".join(f"{indent}{line}\n" for line in lines)

    def write(self, path, text):
        (self.directory / path).parent.mkdir(parents=True, exist_ok=True)
        (self.directory / path).write_text(text)

    def patterns(self):
        chosen = self.some([*HOSTS, "w[08:10]"], 3)
        return [pattern + self.random.choice(["", "", ":2222"]) for pattern in chosen]

    def children(self, group):
        """Only later groups, so that there is no ring."""
        return self.some(GROUPS[GROUPS.index(group) + 1 :], 2)

    def ini_hosts(self):
        def line(pattern):
            return " ".join([pattern, *(f"{name}={self.value(INI_VALUES)}" for name in self.some(NAMES, 1))])

        return "".join(line(pattern) + self.random.choice(["\n", " # why\n"]) for pattern in self.patterns())

    def ini_inventory(self):
        sections = []
        for group in GROUPS:
            sections.append(f"[{group}]\n{self.ini_hosts()}")
            sections.append(f"[{group}:children] # why\n" + "".join(f"{child}\n" for child in self.children(group)))
        for group in self.some([*GROUPS, "all"], 4):
            lines = [f"{name} = {self.value(INI_VALUES)}\n" for name in self.some(NAMES, 3)]
            lines += self.some([f"ansible_group_priority={self.random.randint(0, 3)}\n"], 1)
            sections.append(f"[{group}:vars]\n" + "".join(lines))
        self.random.shuffle(sections)
        return "h1\n" + self.ini_hosts() + "".join(sections)

    def yaml_inventory(self):
        text = "all:\n  hosts:\n    h2:\n  vars:\n" + self.yaml(self.some(NAMES, 2), "    ")
        for group in self.some(GROUPS, 4):
            text += f"{group}:\n  hosts:\n"
            for pattern in self.patterns():
                text += f"    '{pattern}':\n" + self.yaml(self.some(NAMES, 1), "      ")
            text += "  children:\n" + "".join(f"    {child}:\n" for child in self.children(group))
            text += "  vars:\n" + self.yaml(self.some(NAMES, 2), "    ")
        return text

    def variable_files(self, directory):
        for kind, owners in [("group_vars", [*GROUPS, "all", "ungrouped"]), ("host_vars", HOSTS)]:
            for owner in self.some(owners, 5 if kind == "group_vars" else 2):
                for ending in self.some(["", ".yml", ".yaml"], 2) or ["/1.yml", "/2/x", "/3.txt"]:
                    self.write(f"{directory}/{kind}/{owner}{ending}", self.yaml(self.some(NAMES, 3)))

    def project(self):
        """Returns the inventories."""
        inventories = self.some(["one/hosts", "two", "hosts"], 3) or ["hosts"]
        for inventory in inventories:
            for file in ["two/a.yml", "two/b.prod"] if inventory == "two" else [inventory]:
                is_yaml = file.endswith(".yml") or (file.endswith("hosts") and self.random.random() < 0.3)
                self.write(file, self.yaml_inventory() if is_yaml else self.ini_inventory())
        for directory in ["one", "two", "."]:
            self.variable_files(directory)
        self.write("ansible.cfg", f"[defaults]\ninventory = {','.join(inventories)} ; why\n")
        # Each role runs in a play of its own. So neither has a name that the other lacks, of which the import would warn.
        names = self.some(NAMES, 5)
        for role in ROLES:
            self.write(f"roles/{role}/defaults/main.yml", self.yaml(names))
            self.write(f"roles/{role}/vars/main.yml", self.yaml(self.some(names, 2)))
            self.write(f"roles/{role}/tasks/main.yml", "- debug:\n")
        return [str(self.directory / inventory) for inventory in inventories]


def has_fixed_order(group):
    """Ansible walks through a set of groups, whose order is arbitrary if several of them have further children."""
    level, seen = group.child_groups, set()
    while level:
        seen.update(level)
        if sum(any(child not in seen for child in parent.child_groups) for parent in level) > 1:
            return False
        level = list(dict.fromkeys(child for parent in level for child in parent.child_groups if child not in seen))
    return True


def eccfg(directory, *arguments):
    done = subprocess.run([sys.argv[1], "eccfg", *arguments], cwd=directory, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{directory}: {arguments}\n{done.stdout}{done.stderr}"
    return done.stdout


def compare(seed):
    old, new = Path(f"{seed}/old").resolve(), Path(f"{seed}/new").resolve()
    sources = Generator(seed, old).project()
    new.mkdir()
    assert json.loads(eccfg(new, "import", "--ansible", old, "--to", ".", "--verify", "--json"))["differences"] == []

    loader = DataLoader()
    loader.set_basedir(str(old))
    inventory = InventoryManager(loader, sources)
    manager = VariableManager(loader, inventory)
    HostVars(inventory, manager, loader)
    ordered = [name for name, group in inventory.groups.items() if has_fixed_order(group)]
    template = TEMPLATE.replace("ORDERED", repr(ordered))
    for role in ROLES:
        (new / "default" / role).mkdir(parents=True)
        (new / "default" / role / "x.j2").write_text(template)
        play = Play.load({"hosts": "all", "roles": [role]}, variable_manager=manager, loader=loader)
        task = play.roles[0].get_task_blocks()[0].block[0]
        for host in inventory.hosts.values():
            templar = Templar(loader, manager.get_vars(play, host, task))
            theirs = templar.do_template(template, escape_backslashes=False)
            ours = eccfg(new, "render", f"{role}/x", "--node", host.name)
            assert ours == theirs, f"seed {seed}, {role} on {host.name}:\n{ours}\nAnsible:\n{theirs}"
    print(f"seed {seed} is the same")


init_plugin_loader()
for each in range(int(sys.argv[2]), int(sys.argv[3])):
    compare(each)
