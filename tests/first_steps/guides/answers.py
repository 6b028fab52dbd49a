"""Prints what an administrator gets from each GET route of the API, for all nodes, revisions and secret files."""

import itertools
import json
import re
import ssl
import subprocess
import sys
from http.client import HTTPSConnection

TOKEN = subprocess.check_output(["eccfg", "token", "create", "answers", "--role", "admin"], text=True).strip()
TLS = ssl.create_default_context(cafile="/var/lib/eccluster/ecconfigd/ca.pem")
SERVER = HTTPSConnection("localhost", 2027, context=TLS)
FILES = ["postfix/tls.pem", "postfix/sasl_passwd", "dkimkeys/mail.private", "smtp-users/app@example.com"]
SECRETS = ["tls-key", "provider-password", "dkim-key", "app-password"]


def get(path):
    SERVER.request("GET", path, headers={"Authorization": f"Bearer {TOKEN}", "Prefer": "wait=0"})
    answer = SERVER.getresponse()
    body = answer.read()
    sys.stdout.buffer.write(f"{answer.status} {path}\n".encode() + body + b"\n")
    return answer.status, body


head = json.loads(get("/api/v1/repos/default/head")[1])["revision"]
values = {
    "repo": ["default", "global"],
    "subcluster": ["default"],
    "node": ["admin", "mx1", "mx2", "mx3"],
    "revision": range(1, head + 1),
    "file": FILES + ["services.toml"],
    "path": [f"relays/{file}.j2" for file in FILES] + [f".secrets/{name}.ref.toml" for name in SECRETS],
    "name": SECRETS + ["admin"],
}
answered = set()
for route, methods in json.loads(get("/api/v1/openapi.json")[1])["paths"].items():
    if "get" not in methods:
        continue
    names = re.findall(r"{(\w+)}", route)
    for chosen in itertools.product(*(values.get(name, [1]) for name in names)):
        if get(route.format(**dict(zip(names, chosen))))[0] == 200:
            answered.add(route.removeprefix("/api/v1/"))

# Refusals alone would prove nothing.
assert {"secrets", "audit", "nodes/{node}", "nodes/{node}/files/{file}"} <= answered, answered
