"""Real proxies on loopback, in front of a cluster: HAProxy as a load balancer and a gateway, nginx, and tinyproxy."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from client_program import ROOT
from cluster import free_ports, serving

# The address from which the egress proxy connects. Some ports of HAProxy accept no other.
EGRESS_SOURCE = "127.0.0.2"
API_KEY = "open-sesame"


class Proxies(NamedTuple):
    # lock-service/deploy/haproxy.cfg.
    balancer: str
    # Sends two interim responses before each response, and compresses it, although the client has not asked for that.
    talkative: str
    # Wants a client certificate, the header `x-api-key`, and the path prefix /team/locks.
    gateway: str
    # Accept only connections from the egress proxy.
    inner_http: str
    inner_https: str
    egress: str


def make_certificates(folder: Path) -> None:
    """Writes ca.crt, and NAME.crt, NAME.key and NAME.pem, which has both, for `server` and `client`."""
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    commands = [f"{new} -subj /CN=ca -keyout ca.key -out ca.crt -addext keyUsage=keyCertSign"]
    commands += [
        f"{new} -subj /CN={name} -keyout {name}.key -out {name}.crt -CA ca.crt -CAkey ca.key "
        "-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1,DNS:locks.example"
        for name in ("server", "client")
    ]
    for command in commands:
        subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
    for name in ("server", "client"):
        parts = ((folder / f"{name}.{kind}").read_text() for kind in ("crt", "key"))
        (folder / f"{name}.pem").write_text("".join(parts))


def adapt(file: str, nodes: list[str], *replacements: tuple[str, str]) -> str:
    """Puts this cluster's addresses into a shipped file."""
    text = (ROOT / "lock-service/deploy" / file).read_text()
    addresses = ((f"10.0.0.{number}:7101", url.removeprefix("https://")) for number, url in enumerate(nodes, 1))
    for old, new in [*replacements, *addresses]:
        assert old in text, old
        text = text.replace(old, new)
    return text


def configure_nginx(folder: Path, nodes: list[str], port: int) -> str:
    paths = [("/etc/nginx/locks", f"{folder}/server"), ("/etc/nginx/palisade-ca", f"{folder}/ca")]
    text = adapt("nginx.conf", nodes, ("443 ssl", f"127.0.0.1:{port} ssl"), *paths)
    temporary = "".join(f"{kind}_temp_path {folder};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    process = f"daemon off; master_process off; user root; pid {folder}/pid;"
    return f"{process} events {{}} http {{ access_log off; {temporary}\n{text}}}"


def configure_haproxy(folder: Path, nodes: list[str], ports: list[int]) -> str:
    """Adds the other ports to the shipped file."""
    balancer, talkative, gateway, inner_http, inner_https = ports
    tls = f"ssl crt {folder}/server.pem"
    bind = (":443 ssl crt /etc/haproxy/locks.pem", f"127.0.0.1:{balancer} {tls}")
    text = adapt("haproxy.cfg", nodes, bind, ("/etc/haproxy/palisade-ca.crt", f"{folder}/ca.crt"))
    return f"""{text}
frontend talkative
    bind 127.0.0.1:{talkative}
    http-request early-hint link "</first>"
    http-request set-header accept-encoding gzip
    http-request early-hint link "</second>"
    default_backend compressing
backend compressing
    compression algo gzip
    server a {nodes[0].removeprefix("https://")} ssl verify none
frontend gateway
    bind 127.0.0.1:{gateway} {tls} ca-file {folder}/ca.crt verify required
    http-request deny unless {{ req.hdr(x-api-key) -m str {API_KEY} }} {{ path_beg /team/locks/ }}
    http-request replace-path /team/locks(/.*) \\1
    default_backend palisade
frontend inner
    bind 127.0.0.1:{inner_http}
    bind 127.0.0.1:{inner_https} {tls}
    http-request deny unless {{ src {EGRESS_SOURCE} }}
    # The password of the proxy must not get this far.
    http-request deny if {{ req.hdr(proxy-authorization) -m found }}
    default_backend palisade
global
    maxconn 1000
"""


@contextlib.contextmanager
def start_proxies(folder: Path, nodes: list[str]) -> Iterator[Proxies]:
    """`folder` has the files of `make_certificates`."""
    egress, *ports = free_ports(6)
    (folder / "haproxy.cfg").write_text(configure_haproxy(folder, nodes, ports))
    (folder / "tinyproxy.conf").write_text(
        f"Listen 127.0.0.1\nPort {egress}\nBind {EGRESS_SOURCE}\nBasicAuth me secret\nMaxClients 500\nLogLevel Error\n"
    )
    schemes = ["https", "http", "https", "http", "https"]
    with (
        serving(["haproxy", "-db", "-f", f"{folder}/haproxy.cfg"], folder / "haproxy.log", ports[-1]),
        serving(["tinyproxy", "-d", "-c", f"{folder}/tinyproxy.conf"], folder / "tinyproxy.log", egress),
    ):
        urls = (f"{scheme}://127.0.0.1:{port}" for scheme, port in zip(schemes, ports, strict=True))
        yield Proxies(*urls, egress=f"http://me:secret@127.0.0.1:{egress}")
