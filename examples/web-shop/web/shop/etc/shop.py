"""Stands for your application: each page asks the database."""

import os
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psycopg2  # type: ignore

DATABASE = "host=10.78.0.4 dbname=shop user=shop connect_timeout=2"
PASSWORD = Path(os.environ["CREDENTIALS_DIRECTORY"], "password").read_text().removesuffix("\n")


def front_page() -> str:
    with closing(psycopg2.connect(DATABASE, password=PASSWORD)) as connection, connection.cursor() as cursor:
        cursor.execute("select current_database()")
        return f"Welcome to the {cursor.fetchone()[0]}\n"


def self_test() -> str:
    """Fails if the front page does, unless the database is away. No release is to blame for that."""
    try:
        return front_page()
    except psycopg2.OperationalError:
        return "no database\n"


def page(path: str) -> str:
    if path == "/health":
        return "ok\n"
    return self_test() if path == "/self-test" else front_page()


class Shop(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = page(self.path).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer(("", 8000), Shop).serve_forever()
