"""The two ends of the mail relay: applications that send, and the provider that receives.

Both write a line for each mail to a file in the current directory, which checks.sh reads.
"""

import hashlib
import logging
import signal
import smtplib
import ssl
import sys
import time
import uuid
from email import message_from_bytes
from pathlib import Path

import dkim
from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult

SECRETS = Path("/root/secrets")
# Only a hang takes so long.
PATIENCE_S = 120


def record(file, *fields):
    with open(file, "a") as lines:
        lines.write(" ".join(map(str, fields)) + "\n")


class Relay(smtplib.SMTP):
    """A session with one of the addresses of mail.example.com."""

    def __init__(self, address):
        self.address = address
        super().__init__("mail.example.com", 587, "app.example.com", PATIENCE_S)

    def _get_socket(self, host, port, timeout):
        return super()._get_socket(self.address, port, timeout)


def expect(reply):
    if reply[0] != 250:
        raise smtplib.SMTPResponseException(*reply)
    return reply[1].decode()


def send(address, recipient, pause_s=0.0):
    """Sends one mail, and never tries again. Returns its subject."""
    subject = uuid.uuid4().hex
    with Relay(address) as relay:
        name = expect(relay.ehlo()).split(".")[0]
        relay.starttls(context=ssl.create_default_context(cafile="trusted.pem"))
        certificate = hashlib.sha256(relay.sock.getpeercert(True)).hexdigest()
        relay.login("app@example.com", (SECRETS / "app").read_text().strip())
        expect(relay.mail("app@example.com"))
        expect(relay.rcpt(recipient))
        time.sleep(pause_s)
        reply = expect(relay.data(f"From: app@example.com\nSubject: {subject}\n\nText\n"))
        record("accepted", subject, address, name, certificate, reply.split()[-1])
    return subject


def stream(address):
    """Sends until SIGTERM. The pause is inside the session, so that each reload and move meets an open one."""
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    while not signal.sigpending():
        try:
            # For mails to one recipient, Postfix would keep its choice of a transport.
            send(address, f"{uuid.uuid4().hex}@example.net", pause_s=0.4)
        except OSError as error:
            record("failed", time.strftime("%T"), address, repr(error))
            time.sleep(0.4)


class Provider:
    async def handle_DATA(self, server, session, envelope):
        if Path("outage").exists():
            record("deferred", message_from_bytes(envelope.content)["Subject"])
            return "451 Try again later"
        published = Path("/root/dkim.txt").read_bytes().strip()
        records = {b"mail._domainkey.example.com.": published}
        is_signed = dkim.verify(envelope.content, dnsfunc=lambda name, timeout: records.get(name))
        subject = message_from_bytes(envelope.content)["Subject"]
        record("received", subject, "signed" if is_signed else "unsigned", *envelope.rcpt_tos)
        record("sources", subject, session.peer[0])
        return "250 Ok"


def authenticate(server, session, envelope, mechanism, login):
    account = (b"relay@example.com", (SECRETS / "provider").read_bytes().strip())
    return AuthResult(success=tuple(login) == account, handled=False)


def provide():
    """Accepts mail only over TLS, and with the provider's password."""
    logging.basicConfig(level=logging.ERROR)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain("provider.crt", "provider.key")
    for port in (25, 587):
        Controller(
            Provider(),
            hostname="10.78.0.4",
            port=port,
            ready_timeout=PATIENCE_S,
            tls_context=tls,
            require_starttls=True,
            authenticator=authenticate,
            auth_required=True,
        ).start()
    signal.pause()


if __name__ == "__main__":
    command = {"send": send, "stream": stream, "provide": provide}[sys.argv[1]]
    print(command(*sys.argv[2:]) or "")
