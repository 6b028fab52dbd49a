"""Stands in for the API of a cloud provider. It refuses a node while the file refuse-NODE exists."""

import http.server
import os
import socketserver
import subprocess

newest = {}


class Provider(http.server.BaseHTTPRequestHandler):
    def do_PUT(self):
        _, address, node, fence = self.path.split("/")
        if os.path.exists(f"refuse-{node}"):
            return self.send_error(503)
        if int(fence) < newest.get(address, 0):
            return self.send_error(409)
        newest[address] = int(fence)
        subprocess.run(["ip", "route", "replace", address, "via", self.client_address[0]], check=True)
        self.send_response(204)
        self.end_headers()


socketserver.TCPServer.allow_reuse_address = True
socketserver.TCPServer(("10.77.0.1", 8080), Provider).serve_forever()
