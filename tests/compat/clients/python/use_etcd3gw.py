"""Exercises etcd3gw, a client of the JSON gateway. Usage: use_etcd3gw.py PORT

The user `app` has the password `app` and may use the keys under /app/ and /locks/.
"""

import sys
from collections.abc import Callable

from etcd3gw.client import Etcd3Client
from etcd3gw.exceptions import Etcd3Exception


def connect(port: int, password: str | None) -> Etcd3Client:
    """etcd3gw has no login of its own: its users put the token in the session."""
    client = Etcd3Client(host="127.0.0.1", port=port, timeout=60)
    if password is not None:
        response = client.post(client.get_url("/auth/authenticate"), json={"name": "app", "password": password})
        client.session.headers["Authorization"] = response["token"]
    return client


def keys(client: Etcd3Client) -> None:
    client.put("/app/keys/a", b"\x00\xff")
    client.put("/app/keys/b", "2")
    assert client.get("/app/keys/a") == [b"\x00\xff"]
    assert [value for value, _ in client.get_prefix("/app/keys/", sort_order="descend")] == [b"2", b"\x00\xff"]
    assert client.delete_prefix("/app/keys/")
    assert not client.delete("/app/keys/a")
    assert len(client.members()) == 3


def transactions(client: Etcd3Client) -> None:
    assert client.create("/app/txn", "1")
    assert not client.create("/app/txn", "2")
    assert not client.replace("/app/txn", "2", "3")
    assert client.replace("/app/txn", "1", "4")
    assert client.get("/app/txn") == [b"4"]


def leases(client: Etcd3Client) -> None:
    lease = client.lease(600)
    client.put("/app/leased", "1", lease)
    assert lease.refresh() == 600
    assert 0 < lease.ttl() <= 600
    assert lease.keys() == [b"/app/leased"]
    lease.revoke()
    assert client.get("/app/leased") == []
    assert lease.refresh() == -1


def watches(client: Etcd3Client) -> None:
    client.put("/app/watch/a", "old")
    [(_, first)] = client.get("/app/watch/a", metadata=True)
    events, cancel = client.watch_prefix("/app/watch/", start_revision=int(first["mod_revision"]))
    assert next(events)["kv"]["value"] == b"old"
    client.put("/app/watch/b", "new", client.lease(3))
    assert next(events)["kv"]["value"] == b"new"
    expiry = next(events)
    assert (expiry["type"], expiry["kv"]["key"]) == ("DELETE", b"/app/watch/b")
    cancel()


def locks(client: Etcd3Client) -> None:
    first, second = client.lock("job", ttl=600), client.lock("job", ttl=600)
    assert first.acquire()
    assert not second.acquire()
    assert first.refresh() == 600
    assert first.is_acquired()
    assert first.release()
    assert second.acquire()


def expect_error(text: str, request: Callable[[], object]) -> None:
    try:
        request()
    except Etcd3Exception as error:
        assert text in str(error.detail_text), error.detail_text
    else:
        raise AssertionError(f"expected the error {text!r}")


def denials(client: Etcd3Client) -> None:
    expect_error("permission denied", lambda: client.put("/other", "1"))
    expect_error("permission denied", client.get_all)
    expect_error("user name is empty", lambda: connect(client.port, None).get("/app/txn"))
    expect_error("authentication failed", lambda: connect(client.port, "wrong"))


def main() -> None:
    client = connect(int(sys.argv[1]), "app")
    for check in (keys, transactions, leases, watches, locks, denials):
        check(client)
        print(check.__name__, flush=True)


if __name__ == "__main__":
    main()
