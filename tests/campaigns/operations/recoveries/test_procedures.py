"""An operator follows the steps that `palisaded` prints to move, add and replace nodes, and to replace CAs."""

import re
import shutil
import socket
import time
from pathlib import Path

import pytest
from incident import Incident
from lab.network import MACHINES, OPERATOR, add_firewall_rule, clear_firewall, replaced
from lab.node import Node

ADDRESSES = "a=10.0.0.1 b=10.0.0.2 c=10.0.0.3"
NAMES = "a=db1.example b=db2.example c=db3.example"
CHECK = "palisaded check --config palisaded.toml"
RESTORE = "palisaded restore --backup ../palisade.backup --config palisaded.toml --keep-tokens admin --hold-ms 0"
NEW_KEY = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes"


class Site:
    """Machine N has the address 10.0.0.N, and its files are in the directory mN."""

    def __init__(self, cluster: Incident) -> None:
        self.cluster = cluster
        self.machines = {
            number: Node(cluster, f"m{number}", host, cluster.directory / f"m{number}")
            for number, host in enumerate(MACHINES, 1)
        }
        self.name_machines(1, 2, 3)
        cluster.enter_context(replaced("/etc/hosts", cluster.directory / "hosts"))

    def name_machines(self, *numbers: int) -> None:
        """Gives these machines the names db1.example, db2.example and so on."""
        records = [f"10.0.0.{number} db{count}.example\n" for count, number in enumerate(numbers, 1)]
        (self.cluster.directory / "hosts").write_text("".join(records))

    def boot(self, *numbers: int) -> None:
        for number in numbers:
            node = self.cluster.nodes[f"m{number}"] = self.machines[number]
            node.start()

    def restart(self, *numbers: int) -> None:
        for number in numbers:
            self.machines[number].stop()
            self.cluster.start(self.machines[number])

    def machine_at(self, target: str) -> Node:
        """Returns the machine in an argument of scp."""
        address = socket.gethostbyname(target.removeprefix("root@").partition(":")[0])
        return self.machines[MACHINES.index(address) + 1]

    def follow_restore(self, output: str, **numbers: int) -> None:
        """Runs every printed command, in order. `numbers` are the nodes' machines, whose directory is root's home."""
        for line in re.findall(r"^    (.*)", output, re.MULTILINE):
            command, _, place = line.partition("    # on ")
            if command.startswith("apt install"):
                self.cluster.run(f"mkdir {' '.join(f'm{it}' for it in numbers.values())}")
            elif command.startswith("scp "):
                copy = re.sub(r"root@\S+:", lambda it: f"{self.machine_at(it[0]).name}/", command)
                self.cluster.run(copy.removeprefix("s"))
            elif command.startswith("systemctl enable"):
                # The restored node comes last, after the others could have bootstrapped a cluster.
                first, *others = numbers.values()
                self.boot(*others)
                time.sleep(4 if others else 0)
                self.boot(first)
            elif place:
                self.cluster.run(self.machines[numbers[place]].there(command))
            else:
                self.cluster.retry(command)

    def follow(self, output: str) -> str:
        """Does what the indented lines of a command's output say. Returns that output."""
        for line in re.findall(r"^    (.*)", output, re.MULTILINE):
            command = line.partition("    #")[0]
            words = command.split()
            if command.startswith("scp "):
                machine = self.machine_at(words[-1])
                self.cluster.run(f"mkdir -p {machine.name}; cp -r {words[-2]} {machine.name}")
            elif " = " in command:
                machine.configure(**{words[0]: None, "initial_peers": None})
                machine.config.write_text(f"{machine.config.read_text()}{line}\n")
            elif command.startswith("systemctl reload"):
                machine.reload()
            elif command.startswith("palisaded check") and line.endswith("# on the node"):
                self.cluster.run(machine.there(command))
            elif line.endswith("--confirm"):
                self.cluster.retry(command)
        return output

    def do(self, arguments: str) -> str:
        """Runs `palisaded`, and follows the steps that it prints."""
        return self.follow(self.cluster.run(f"palisaded {arguments}"))

    def log_in(self, output: str) -> None:
        self.cluster.retry(*re.findall(r"^    (palisade login.*)", output, re.MULTILINE))

    def renew(self, *names: str) -> None:
        for name in names:
            self.do(f"renew {name}")
            shutil.rmtree(self.cluster.files / f"{name}.renewed")

    def install(self, hosts: str) -> int:
        """Sets up a cluster on the machines 1 to 3, and returns the fencing token of a program that holds `job`."""
        self.first_steps = self.do(f"setup --config-dir . --data-dir data {hosts}")
        self.boot(1, 2, 3)
        self.log_in(self.first_steps)
        return self.cluster.hold_job()


@pytest.fixture
def site(cluster: Incident) -> Site:
    return Site(cluster)


def test_nodes_move_to_new_addresses(cluster: Incident, site: Site) -> None:
    held = site.install(ADDRESSES)
    steps = cluster.run("palisaded setup --move c=10.0.0.7")
    site.machines[3].stop()
    cluster.run("mv m3 m7")
    site.follow(steps)
    cluster.run(site.machines[7].there(CHECK))
    site.boot(7)
    cluster.wait_for_members("10.0.0.1", "10.0.0.2", "10.0.0.7")
    cluster.run("rm -r palisade-cluster/c.moved")

    # All addresses change, and two nodes find each other.
    cluster.stop_all()
    cluster.run("mv m1 m4; mv m2 m5; mv m7 m6")
    site.name_machines(4, 5, 6)
    steps = site.do(f"setup --move {NAMES}")
    site.boot(4, 5)
    site.log_in(steps)
    cluster.assert_still_serves(held)
    site.boot(6)
    cluster.wait_for_members("db1.example", "db2.example", "db3.example")
    site.renew("c")

    # With names, new IP addresses need only new DNS records.
    cluster.stop_all()
    cluster.run("mv m4 m2; mv m5 m3; mv m6 m1")
    site.name_machines(2, 3, 1)
    site.boot(1, 2, 3)
    cluster.assert_still_serves(held)


def test_both_cas_are_rotated(cluster: Incident, site: Site, tmp_path: Path) -> None:
    held = site.install(NAMES)
    cluster.run("cp palisade-cluster/operator/{peer,http}-ca.crt .")
    steps = cluster.run("palisaded rotate-ca peer")
    assert "First copy" in cluster.run_failing("palisaded renew a")
    site.follow(steps)
    site.renew("a")
    assert "`b` still needs the old CA" in cluster.run_failing("palisaded rotate-ca peer --finish")
    site.renew("b", "c")
    site.do("rotate-ca peer --finish")
    trusted = (tmp_path / "m1/peer-ca.crt").read_text()
    assert (tmp_path / "peer-ca.crt").read_text() not in trusted
    assert trusted.count("BEGIN") == 1

    cluster.run("palisaded rotate-ca http")
    site.log_in(site.first_steps)
    assert "`a` still needs the old CA" in cluster.run_failing("palisaded rotate-ca http --finish")
    for name in "abc":
        # A client with both CAs accepts all nodes.
        cluster.run(f"curl -sf --fail-early --cacert '{cluster.ca}' 'https://db[1-3].example:7101/healthz'")
        site.renew(name)
    cluster.run("palisaded rotate-ca http --finish")
    site.log_in(site.first_steps)
    cluster.run_failing("curl -s --cacert http-ca.crt https://db1.example:7101/readyz")
    site.renew("c")
    site.restart(1, 2, 3)
    cluster.assert_still_serves(held)


def test_renewal_notices_a_ca_that_was_replaced_by_hand(cluster: Incident, site: Site) -> None:
    held = site.install(NAMES)
    cluster.run(f"openssl req -x509 {NEW_KEY} -days 3650 -subj '/CN=Palisade peers' -keyout ca.key -out ca.crt")
    cluster.run("for machine in m1 m2 m3; do cat ca.crt >>$machine/peer-ca.crt; done")
    for number in (1, 2, 3):
        cluster.write("new.ext", f"subjectAltName=DNS:db{number}.example\nextendedKeyUsage=serverAuth,clientAuth\n")
        cluster.run(f"""
            openssl req {NEW_KEY} -subj /CN={number} -keyout new.key -out new.csr
            openssl x509 -req -in new.csr -CA ca.crt -CAkey ca.key -CAcreateserial -days 365 -extfile new.ext >new.crt
            mv new.key m{number}/peer.key
            mv new.crt m{number}/peer.crt""")
    for host in MACHINES[:3]:
        cluster.retry(f"(openssl s_client -connect {host}:7201 -CAfile ca.crt || true) | grep -a 'Verification: OK'")
    cluster.run("for machine in m1 m2 m3; do cp ca.crt $machine/peer-ca.crt; done")
    assert "is not from the CA in" in cluster.run_failing("palisaded renew c")
    assert "is not from the CA in" in cluster.run_failing("palisaded setup --add d=10.0.0.4")

    # Behind a firewall, `renew` cannot know it in advance.
    firewall = "tcp dport 7201 reject with tcp reset"
    add_firewall_rule(OPERATOR, firewall, "output")
    assert "Cannot check that `c` trusts" in cluster.run("palisaded renew c")
    cluster.run("cp palisade-cluster/c.renewed/* m3")
    cluster.run_failing(site.machines[3].there(CHECK))
    site.machines[3].reload()
    site.machines[3].wait_for_log("reloaded the HTTPS certificate")
    assert "may be unable to start again" in cluster.run_failing("palisaded renew c --confirm")
    clear_firewall(OPERATOR)
    assert "may be unable to start again" in cluster.run_failing("palisaded renew c --confirm")

    # With the new CA in the operator's directory, renewed nodes serve.
    cluster.run("for kind in crt key; do cp ca.$kind palisade-cluster/operator/peer-ca.$kind; done")
    cluster.run("rm -r palisade-cluster/c.renewed")
    site.renew("c")
    add_firewall_rule(OPERATOR, firewall, "output")
    site.renew("b")
    clear_firewall(OPERATOR)
    site.restart(2, 3)
    cluster.assert_still_serves(held)


def test_procedures_work_after_all_machines_are_replaced(cluster: Incident, site: Site) -> None:
    site.install(ADDRESSES)
    cluster.environment["PALISADE_ENDPOINTS"] = "https://10.0.0.1:7101,https://10.0.0.4:7101"
    cluster.environment |= {"PALISADE_CA": str(cluster.ca), "PALISADE_TOKEN_FILE": str(cluster.token_file)}
    for number, old in enumerate("cba", 4):
        site.do(f"setup --add n{number}=10.0.0.{number}")
        site.boot(number)
        cluster.wait_for_voters(4)
        cluster.retry(f"palisade members remove {old}")
    assert "10.0.0.3" not in site.machines[6].config.read_text(), "a new node joins through a removed one"

    assert re.findall("renew (.*)", site.do("rotate-ca peer")) == ["n4", "n5", "n6"]
    site.renew("n4", "n5", "n6")
    assert "Cannot" not in site.do("rotate-ca peer --finish"), "rotate-ca asks for a removed node"

    cluster.run("palisade backup palisade.backup")
    cluster.stop_all()
    cluster.run("rm -r m[456]/data m[456]/data.cluster")
    cluster.run(site.machines[6].there(RESTORE))
    site.boot(6, 4, 5)
    cluster.wait_for_members("10.0.0.4", "10.0.0.5", "10.0.0.6")
    cluster.retry("palisade lock job --wait 5s -- true")

    # The name and the host of removed nodes are free.
    cluster.run("rm -r palisade-cluster/a; palisaded setup --add a=10.0.0.2")


@pytest.mark.parametrize(
    ("old", "new", "numbers"),
    [
        (ADDRESSES, ADDRESSES, {"a": 1, "b": 2, "c": 3}),
        (NAMES, NAMES, {"a": 4, "b": 5, "c": 6}),
        (ADDRESSES, "c=10.0.0.4 d=10.0.0.1 e=10.0.0.6", {"c": 4, "d": 1, "e": 6}),
        (ADDRESSES, "--single z=10.0.0.5", {"z": 5}),
    ],
    ids=["same addresses", "same host names", "other addresses", "one node"],
)
def test_backup_is_restored_on_new_machines(
    cluster: Incident, site: Site, old: str, new: str, numbers: dict[str, int]
) -> None:
    held = site.install(old)
    cluster.add_token("billing", "--role read")
    cluster.run("palisade backup 'at 02:30'; cp -r palisade-cluster/operator .")
    setup = f"palisaded setup --restore 'at 02:30' {new}"
    # Even a node without a quorum could later form a second cluster.
    site.machines[1].kill()
    site.machines[2].kill()
    cluster.run("rm -r palisade-cluster/[abc]")
    assert "`c` is still running" in cluster.run_failing(setup)
    cluster.run(f"palisaded setup --out other-cas {old}; rm -r other-cas/[abc]")
    assert "`c` is still running" in cluster.run_failing(f"{setup} --out other-cas")
    cluster.run("diff -r operator palisade-cluster/operator; test $(ls -A palisade-cluster) = operator")
    site.machines[3].kill()
    cluster.nodes.clear()
    cluster.run("rm -r m[123] .config")

    site.name_machines(*numbers.values())
    site.follow_restore(cluster.run(setup), **numbers)
    cluster.wait_for_voters(len(numbers))
    cluster.run("palisade end-restore-hold --yes")
    assert int(cluster.run("palisade lock job --wait 5s -- printenv PALISADE_FENCING_TOKEN")) > held
    assert "billing" not in cluster.run("palisade token list")

    # The CA and the access token of the backup job still work, and so do the other procedures.
    endpoint = re.findall(r"=(\S+)", new)[0]
    credentials = "--ca operator/http-ca.crt --token-file operator/backup.token"
    cluster.run(f"palisade backup next.backup --endpoints https://{endpoint}:7101 {credentials}")
    site.renew(next(iter(numbers)))
    site.do("setup --add n7=10.0.0.7")
    site.boot(7)
    cluster.wait_for_voters(len(numbers) + 1)


def test_single_node_grows_to_three_and_can_then_be_replaced(cluster: Incident, site: Site) -> None:
    first, init = site.machines[1], "palisaded init --config palisaded.toml"
    steps = site.do("setup --single --config-dir . --data-dir data a=10.0.0.1")
    cluster.run(first.there(init))
    site.boot(1)
    site.log_in(steps)

    steps = site.do("setup --add b=10.0.0.2 c=10.0.0.3")
    site.boot(2, 3)
    cluster.wait_for_voters(3)
    [join] = re.findall(r"^    (join = .*\n)", steps, re.MULTILINE)
    first.config.write_text(first.config.read_text() + join)
    site.log_in(steps)
    [endpoints] = re.findall("PALISADE_ENDPOINTS=(.*)", steps)
    credentials = {"PALISADE_CA": str(cluster.ca), "PALISADE_TOKEN_FILE": str(cluster.token_file)}
    held = cluster.hold_job(ttl="10s", PALISADE_ENDPOINTS=endpoints, **credentials)

    first.kill()
    cluster.run("rm -rf m1/data m1/data.cluster")
    assert "without `init`" in cluster.run_failing(first.there(init))
    time.sleep(11)  # Longer than the TTL.
    cluster.assert_still_serves(held)
    cluster.retry("palisade members remove a")
    site.boot(1)
    cluster.wait_for_members(*MACHINES[:3])
    cluster.wait_for_voters(3)
    cluster.assert_still_serves(held)

    cluster.run("palisade backup palisade.backup")
    cluster.stop_all()
    cluster.run("rm -rf m[123]/data m[123]/data.cluster")
    cluster.run(site.machines[2].there(RESTORE))
    site.boot(2, 1, 3)
    cluster.wait_for_members(*MACHINES[:3])
