"""What a program sees of its locks. The cases with `world` run on a real node and on the client's own `FakeCluster`, to
show that the two agree. tests/black_box/test_your_code.rs does that for Rust, whose program has no fake."""

from __future__ import annotations

import re
import time

import pytest
from cluster import eventually
from users import LONG_TTL_MS, User, healthy
from worlds import TTL_MS, RealWorld, World, observations

pytestmark = [pytest.mark.without("rust"), pytest.mark.nodes(0)]


def test_held_lock_keeps_the_program_out_until_it_is_free(user: User, world: World) -> None:
    world.hold(world.a)
    assert world.holders(world.a)["owners"] == ["somebody else"]
    holder = "held by somebody else"
    # Some fakes do not name the holder.
    reasons = (f"{holder}.*lock_held", holder) if isinstance(world, RealWorld) else ("held by.*lock_held", "")
    for timeout_ms, reason in zip((0, 300), reasons, strict=True):
        answer = user.lock(name=world.b, timeout_ms=timeout_ms, **{"and": [world.a]})
        assert answer.get("error") == "held", answer
        assert re.search(f"{world.a} .*{reason}", answer["message"]), answer
        assert not world.holders(world.b)["tokens"]
    user.program.send("lock", name=world.a, ttl_ms=LONG_TTL_MS, owner="Ada")
    time.sleep(0.3)
    assert world.holders(world.a)["owners"] == ["somebody else"]
    world.free(world.a)
    # The responses to `lock` and to a step of the fake can come in any order.
    assert "ok" in user.program.read_answer()
    assert world.holders(world.a)["owners"] == ["Ada"]


@pytest.mark.without("go")
def test_error_of_a_single_try_advises_to_try_again(user: User, real: RealWorld) -> None:
    real.hold(real.a)
    assert "; try again later" in user.lock(name=real.a)["message"]


def test_holders_and_fence_follow_the_grants(user: User, world: World) -> None:
    def verdict(token: int) -> str:
        return str(user.ok("fence", name=world.a, token=token)["verdict"])

    assert world.holders(world.a)["tokens"] == []
    old = user.hold(name=world.a)
    user.ok("unlock")
    assert verdict(old) == "superseded"
    new = user.hold(name=world.a, owner="Ada", value="here")
    assert new > old
    assert world.holders(world.a) == {"tokens": [new], "owners": ["Ada"], "values": ["here"], "modes": ["exclusive"]}
    assert [verdict(it) for it in (old, new, new + 10**9)] == ["superseded", "current", "unknown"]


def test_empty_repeated_or_too_many_names_are_rejected(user: User, world: World) -> None:
    too_many = [str(number) for number in range(1_025)]
    for names in ({"and": ["a"]}, {"one_of": ["a", "a"]}, {"one_of": too_many}):
        answer = user.lock(**names)
        assert answer.get("error") == "refused" and "invalid_request" in answer["message"], answer
    for answer in (user.lock(name=""), user.lock(one_of=["a", ""])):
        # Java does not even send an empty name.
        assert re.search("invalid_request|needs a name", answer.get("message", "")), answer


def test_value_changes_for_all_locks_until_they_are_lost(user: User, world: World) -> None:
    user.hold(name=world.a, owner="Ada", value="begun", metadata={"zone": "b"}, **{"and": [world.b]})
    for value in ("half", "", None):
        user.ok("set_value", value=value)
        for holders in map(world.holders, (world.a, world.b)):
            # Go has no null string.
            assert holders["owners"] == ["Ada"] and holders["values"] in ([value], [value or ""]), holders
    world.lose(world.a)
    assert user.program.ask("set_value", value="late").get("error") == "lost"
    assert user.program.ask("check").get("error") == "lost"
    assert observations(user, 3)[2]["kind"] == "lost"


def test_minimum_hold_keeps_others_out_until_it_is_over(user: User, world: World) -> None:
    user.hold(name=world.a, minimum_hold_ms=LONG_TTL_MS)
    user.ok("unlock")
    assert user.lock(name=world.a).get("error") == "held"
    assert not world.holders(world.a)["tokens"]
    began = time.monotonic()
    user.hold(name=world.b, minimum_hold_ms=500)
    user.ok("unlock")
    user.hold(name=world.b, timeout_ms=50_000)
    assert time.monotonic() - began > 0.45


def test_forced_release_is_a_loss(user: User, world: World) -> None:
    user.hold(name=world.a, ttl_ms=TTL_MS)
    world.lose(world.a)
    assert isinstance(world, RealWorld) or user.program.ask("check").get("error") == "lost", "a fake tells it at once"
    assert re.search("its lease (expired or was revoked|no longer holds it)", user.wait_for_loss())
    assert not world.holders(world.a)["tokens"]
    assert user.program.ask("unlock").get("error") == "lost"


def test_forced_release_frees_all_locks_of_a_request(user: User, world: World) -> None:
    user.hold(name=world.a, **{"and": [world.b]})
    world.lose(world.a)
    assert not world.holders(world.b)["tokens"]


def test_leader_gets_a_higher_token_after_a_loss_and_resigns_by_returning(user: User, world: World) -> None:
    user.ok("lead", name=world.a, ttl_ms=TTL_MS)
    user.wait_for_term(1)
    first = world.holders(world.a)["tokens"]
    world.lose(world.a)
    observations(user, 3)
    user.ok("end_work", how="returns")
    user.wait_for_term(2)
    assert world.holders(world.a)["tokens"] > first
    user.ok("end_work", how="returns")
    assert user.wait_for_end() == "returned"
    assert not world.holders(world.a)["tokens"]
    kinds = [it["kind"] for it in observations(user, 6)]
    assert kinds == ["waiting", "acquired", "lost", "waiting", "acquired", "released"]


def test_observer_gets_one_end_for_each_wait_and_hold_even_if_it_fails(user: User, world: World) -> None:
    a, b = world.a, world.b
    world.open(observe=True, callbacks_fail=True)
    first = user.hold(name=a, **{"and": [b]})
    time.sleep(0.2)
    user.ok("unlock")
    user.program.ask("unlock")
    world.hold(b)
    assert user.lock(name=b, timeout_ms=200).get("error") == "held"
    second = user.hold(name=a, ttl_ms=TTL_MS)
    world.lose(a)
    observations(user, 8)
    user.program.ask("unlock")
    user.ok("close")
    seen = observations(user, 8)
    assert [(it["kind"], it["locks"], it["token"], it["error"]) for it in seen] == [
        ("waiting", [a, b], 0, ""),
        ("acquired", [a, b], first, ""),
        ("released", [a, b], first, ""),
        ("waiting", [b], 0, ""),
        ("failed", [b], 0, "held"),
        ("waiting", [a], 0, ""),
        ("acquired", [a], second, ""),
        ("lost", [a], second, "lost"),
    ]
    assert seen[2]["ms"] >= 190 and seen[4]["ms"] >= 190, seen
    user.assert_logged("broken observer")


def test_shared_locks_have_one_token_and_keep_a_writer_out(user: User, real: RealWorld) -> None:
    real.hold(real.a, mode="shared")
    assert user.lock(name=real.b, **{"and": [real.a]}).get("error") == "held"
    first = user.hold(name=real.b, shared=True, **{"and": [real.a]})
    of_a, of_b = (user.ok("check", name=name)["token"] for name in (real.a, real.b))
    assert real.holders(real.a)["tokens"] == [of_a, of_a]
    assert real.holders(real.b)["tokens"] == [of_b] == [first]


def test_permits_are_granted_up_to_their_limit(user: User, real: RealWorld) -> None:
    real.hold(real.a, mode="permits", permits=1, limit=3)
    assert user.lock(name=real.a, permits=3, limit=3).get("error") == "held"
    assert user.lock(name=real.a, permits=0, limit=3).get("error") == "refused"
    user.hold(name=real.a, permits=2, limit=3)
    assert real.holders(real.a)["modes"] == ["permits"] * 2


def test_watch_reports_each_event_once_and_resumes_after_any(user: User, real: RealWorld) -> None:
    token = user.hold(name=real.a, owner="Ada")
    user.ok("unlock")
    [first] = user.ok("watch", name=real.a, after="1.0", count=1)["events"]
    assert (first["type"], first["lock"], first["owner"], first["token"]) == ("granted", real.a, "Ada", token)
    user.program.send("watch", prefix=real.prefix, after=first["position"], count=2)
    real.hold(real.b)
    events = user.program.read_answer()["ok"]["events"]
    assert [(it["type"], it["lock"]) for it in events] == [("released", real.a), ("granted", real.b)]
    answer = user.program.ask("watch", name=real.a, after="1.0@" + "0" * 32, count=1)
    assert answer.get("error") == "refused" and "position_gone" in answer["message"], answer


def test_standby_learns_of_other_leaders_but_not_of_itself(user: User, real: RealWorld) -> None:
    real.hold(real.a, value="first")
    first = {"value": "first", "token": real.holders(real.a)["tokens"][0]}
    user.ok("lead", name=real.a, ttl_ms=LONG_TTL_MS, follows=True)
    eventually("the leader is known", lambda: user.ok("election")["leaders"])
    real.free(real.a)
    user.wait_for_term(1)
    time.sleep(0.5)  # A call that must not happen cannot be waited for.
    assert [it for it in user.ok("election")["leaders"] if it] == [first]


def test_standby_learns_that_nobody_leads(user: User, real: RealWorld) -> None:
    real.hold(real.a, minimum_hold_ms=LONG_TTL_MS)
    user.ok("lead", name=real.a, ttl_ms=LONG_TTL_MS, follows=True)
    eventually("the leader is known", lambda: user.ok("election")["leaders"])
    real.free(real.a)
    assert eventually("its end is known", lambda: user.ok("election")["leaders"][1:]) == [None]


def test_https_at_a_node_without_tls_is_explained(user: User, url: str) -> None:
    user.expect_unavailable("http, not https", healthy, endpoints=url.replace("http:", "https:"))


@pytest.mark.without("java", "typescript")
def test_https_at_a_node_without_tls_ends_a_call_at_once(user: User, url: str) -> None:
    """The other clients retry until their timeout."""
    user.open(healthy, endpoints=url.replace("http:", "https:"), request_timeout_ms=LONG_TTL_MS)
    assert user.lock().get("error") == "unavailable"


def test_lock_with_metadata_is_rejected_or_waits(user: User, world: World) -> None:
    world.hold(world.a)
    assert user.lock(name=world.a, metadata={"zone": "b"}).get("error") == "held"
    user.program.send("lock", id=2, name=world.a, ttl_ms=LONG_TTL_MS, metadata={"zone": "b"})
    time.sleep(0.3)
    world.free(world.a)
    assert "ok" in user.program.read_answer(2)
    user.ok("unlock")


def test_lease_with_metadata_exists_only_while_it_holds_its_lock(user: User, real: RealWorld) -> None:
    def count_leases() -> int:
        return sum(it.get("metadata") == metadata for it in real.rival.ask("/v1/leases?page_size=1000")["leases"])

    metadata = {"case": real.prefix}
    real.hold(real.b)
    assert user.lock(name=real.b, metadata=metadata).get("error") == "held"
    eventually("its lease is revoked", lambda: count_leases() == 0)
    user.hold(name=real.a, metadata=metadata)
    assert count_leases() == 1
    user.ok("unlock")
    eventually("its lease is revoked", lambda: count_leases() == 0)


def test_value_that_is_too_long_is_rejected_and_the_lock_stays_held(user: User, real: RealWorld) -> None:
    user.hold(name=real.a)
    answer = user.program.ask("set_value", value="x" * 5_000)
    assert answer.get("error") == "refused" and "invalid_request" in answer["message"], answer
    user.ok("check")


def test_fake_rejects_what_it_does_not_imitate(user: User) -> None:
    World(user).open()
    for answer in (user.lock(shared=True), user.lock(permits=1, limit=2), user.program.ask("watch", name="a", count=1)):
        assert answer.get("error") == "refused" and "TestNode" in answer["message"], answer


@pytest.mark.without("go", "java")
def test_fake_rejects_a_wrong_step(user: User) -> None:
    """Go's fake fails the test that uses it, and Java's has other words."""
    world = World(user)
    world.open()
    world.hold("theirs")
    user.hold(name="ours")
    for step, name in (("lose", "theirs"), ("lose", "free"), ("free", "ours"), ("hold", "ours")):
        assert f"cannot {step} {name}" in user.program.ask("fake", step=step, name=name).get("message", "")
    user.ok("unlock")
    assert not world.holders("ours")["tokens"] and world.holders("theirs")["tokens"]
