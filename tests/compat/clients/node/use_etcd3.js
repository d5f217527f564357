// Exercises npm's etcd3. Usage: node use_etcd3.js PORT
// The user "app" has the password "app" and may use the keys under /app/.

import assert from "node:assert/strict";
import console from "node:console";
import { on, once } from "node:events";
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";

import etcd3 from "etcd3";

function connect(password) {
  return new etcd3.Etcd3({ hosts: `http://127.0.0.1:${process.argv[2]}`, auth: { username: "app", password } });
}

const client = connect("app");
const app = client.namespace("/app/");

async function keys() {
  await app.put("keys/a").value("1");
  await app.put("keys/b").value("2");
  assert.deepEqual(await app.getAll().prefix("keys/").strings(), { "keys/a": "1", "keys/b": "2" });
  assert.equal((await app.delete().prefix("keys/")).deleted, "2");
  assert.equal(await app.get("keys/a"), null);
}

async function transactions() {
  const create = (value) => app.if("txn", "Create", "==", 0).then(app.put("txn").value(value)).commit();
  assert.equal((await create(1)).succeeded, true);
  assert.equal((await create(5)).succeeded, false);
  // Concurrent increments conflict, and the software transactional memory retries them.
  const increment = () => app.stm({ retries: 10 }).transact(async (tx) => tx.put("txn").value((await tx.get("txn").number()) + 1));
  await Promise.all([increment(), increment(), increment()]);
  assert.equal(await app.get("txn").number(), 4);
}

async function leases() {
  const lease = app.lease(600);
  await lease.put("leased").value("1");
  assert.equal((await lease.keepaliveOnce()).TTL, "600");
  assert.equal(await app.get("leased"), "1");
  await lease.revoke();
  assert.equal(await app.get("leased"), null);
}

async function watches() {
  const watcher = await app.watch().prefix("watch/").withPreviousKV().create();
  const [put, deleted] = [once(watcher, "put"), once(watcher, "delete")];
  await app.put("watch/a").value("1");
  await app.delete().key("watch/a");
  assert.equal(String((await put)[0].value), "1");
  const [current, previous] = await deleted;
  assert.deepEqual([String(current.key), String(previous.value)], ["watch/a", "1"]);
  await watcher.cancel();
}

async function locks() {
  const held = await app.lock("lock").ttl(600).acquire();
  await assert.rejects(app.lock("lock").acquire(), etcd3.EtcdLockFailedError);
  await held.release();
  assert.equal(await app.lock("lock").do(() => "ran"), "ran");
}

async function elections() {
  const election = app.election("job", 600);
  const observer = await election.observe();
  const changes = on(observer, "change");
  const awaitLeader = async (value) => {
    while (observer.leader() !== value) await changes.next();
  };
  const first = await election.campaign("first").wait();
  await awaitLeader("first");
  const second = election.campaign("second").wait();
  while ((await app.getAll().prefix("election/job/").count()) < 2) await sleep(10);
  await first.proclaim("updated");
  assert.equal(await election.leader(), "updated");
  await first.resign();
  await second;
  await awaitLeader("second");
  await observer.cancel();
}

async function denials() {
  await assert.rejects(client.put("/other").value("1").exec(), etcd3.EtcdPermissionDeniedError);
  await assert.rejects(client.getUsers(), etcd3.EtcdPermissionDeniedError);
  await assert.rejects(connect("wrong").get("/app/txn").exec(), etcd3.EtcdAuthenticationFailedError);
}

for (const check of [keys, transactions, leases, watches, locks, elections, denials]) {
  await check();
  console.log(check.name);
}
// The leases that are still renewed would keep the process running.
process.exit(0);
