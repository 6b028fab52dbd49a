"""chat.py ADDRESS:PORT CERTIFICATE KEY: stands in for the incoming webhooks of Slack and Mattermost.

It prints each accepted post on one line, with ^ for a space without width.
"""

import json
import ssl
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer


def refusal(path, body):
    if path != "/hook":
        return 404, "no_service"
    if not isinstance(body, dict) or not body.get("text"):
        return 400, "no_text"
    # Mattermost's rule for the type of a post.
    if body.get("type") and not body["type"].startswith("custom_") and not body.get("attachments"):
        return 500, "invalid type"
    return None


class Chat(BaseHTTPRequestHandler):
    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["content-length"])))
        status, answer = refusal(self.path, body) or (200, "ok")
        if status == 200:
            text = body["text"].replace("\n", " | ").replace("\u200b", "^")
            signed = "signed" if "webhook-signature" in self.headers else "unsigned"
            print(body["type"], signed, text, flush=True)
        self.send_response(status)
        self.send_header("content-length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer.encode())


address, port = sys.argv[1].split(":")
server = HTTPServer((address, int(port)), Chat)
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain(sys.argv[2], sys.argv[3])
server.socket = tls.wrap_socket(server.socket, server_side=True)
server.serve_forever()
