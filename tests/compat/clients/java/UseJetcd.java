import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Election;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.election.LeaderKey;
import io.etcd.jetcd.election.LeaderResponse;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.DeleteOption;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.LeaseOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.stream.Stream;

/**
 * Exercises jetcd. Usage: UseJetcd PORT
 *
 * <p>The user "app" has the password "app" and may use the keys under /app/.
 */
public final class UseJetcd {
    private static final long TIMEOUT_SECONDS = 60;

    private final String url;
    private final Client client;
    private final KV kv;

    private UseJetcd(String port) {
        url = "http://127.0.0.1:" + port;
        client = connect("app");
        kv = client.getKVClient();
    }

    public static void main(String[] args) {
        // Only System.exit ends jetcd's threads.
        try {
            UseJetcd test = new UseJetcd(args[0]);
            test.keys();
            test.transactions();
            test.leases();
            test.watches();
            test.locks();
            test.elections();
            test.denials();
            System.exit(0);
        } catch (Exception | AssertionError error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private void keys() throws Exception {
        await(kv.put(bytes("/app/keys/a"), bytes("1")));
        await(kv.put(bytes("/app/keys/b"), bytes("2")));
        expect(List.of("1", "2"), values("/app/keys/"));
        expect(2L, await(kv.delete(bytes("/app/keys/"), DeleteOption.builder().isPrefix(true).build())).getDeleted());
        expect(List.of(), values("/app/keys/"));
        System.out.println("keys");
    }

    private void transactions() throws Exception {
        ByteSequence key = bytes("/app/txn");
        Cmp isMissing = new Cmp(key, Cmp.Op.EQUAL, CmpTarget.version(0));
        for (String value : List.of("first", "second")) {
            var txn = kv.txn().If(isMissing).Then(Op.put(key, bytes(value), PutOption.DEFAULT)).Else(Op.get(key, GetOption.DEFAULT));
            expect(value.equals("first"), await(txn.commit()).isSucceeded());
        }
        expect(List.of("first"), values("/app/txn"));
        System.out.println("transactions");
    }

    private void leases() throws Exception {
        long lease = grant();
        await(kv.put(bytes("/app/leased"), bytes("1"), PutOption.builder().withLeaseId(lease).build()));
        expect(600L, await(client.getLeaseClient().keepAliveOnce(lease)).getTTL());
        LeaseOption withKeys = LeaseOption.builder().withAttachedKeys().build();
        expect(List.of(bytes("/app/leased")), await(client.getLeaseClient().timeToLive(lease, withKeys)).getKeys());
        await(client.getLeaseClient().revoke(lease));
        expect(List.of(), values("/app/leased"));
        System.out.println("leases");
    }

    private void watches() throws Exception {
        long revision = await(kv.put(bytes("/app/watch/a"), bytes("1"))).getHeader().getRevision();
        BlockingQueue<String> events = new LinkedBlockingQueue<>();
        WatchOption options = WatchOption.builder().isPrefix(true).withRevision(revision).build();
        var watcher = client.getWatchClient().watch(bytes("/app/watch/"), options, response -> {
            response.getEvents().forEach(event -> events.add(event.getEventType() + " " + event.getKeyValue().getKey()));
        });
        expect("PUT /app/watch/a", events.poll(TIMEOUT_SECONDS, SECONDS));
        await(kv.delete(bytes("/app/watch/a")));
        expect("DELETE /app/watch/a", events.poll(TIMEOUT_SECONDS, SECONDS));
        watcher.close();
        System.out.println("watches");
    }

    private void locks() throws Exception {
        ByteSequence name = bytes("/app/lock");
        ByteSequence held = await(client.getLockClient().lock(name, grant())).getKey();
        long lease = grant();
        var waiting = client.getLockClient().lock(name, lease);
        awaitKeys("/app/lock/", 2);
        expect(false, waiting.isDone());
        await(client.getLockClient().unlock(held));
        expect(bytes("/app/lock/" + Long.toHexString(lease)), await(waiting).getKey());
        System.out.println("locks");
    }

    private void elections() throws Exception {
        Election election = client.getElectionClient();
        ByteSequence name = bytes("/app/election");
        expectError("NoLeaderException", election.leader(name));
        LeaderKey first = await(election.campaign(name, grant(), bytes("first"))).getLeader();
        BlockingQueue<String> leaders = observe(name);
        expect("first", leaders.poll(TIMEOUT_SECONDS, SECONDS));
        await(election.proclaim(first, bytes("updated")));
        expect("updated", leaders.poll(TIMEOUT_SECONDS, SECONDS));

        var second = election.campaign(name, grant(), bytes("second"));
        awaitKeys("/app/election/", 2);
        expect(false, second.isDone());
        await(election.resign(first));
        expect(await(second).getLeader().getKey(), await(election.leader(name)).getKv().getKey());
        expect("second", leaders.poll(TIMEOUT_SECONDS, SECONDS));
        expectError("NotLeaderException", election.proclaim(first, bytes("late")));
        System.out.println("elections");
    }

    private void denials() throws Exception {
        expectError("permission denied", kv.put(bytes("/other"), bytes("1")));
        expectError("permission denied", client.getLockClient().lock(bytes("/other"), grant()));
        expectError("permission denied", client.getAuthClient().userList());
        expectError("authentication failed", connect("wrong").getKVClient().get(bytes("/app/txn")));
        System.out.println("denials");
    }

    /** Returns a queue that receives the value of each leader. */
    private BlockingQueue<String> observe(ByteSequence name) {
        BlockingQueue<String> leaders = new LinkedBlockingQueue<>();
        client.getElectionClient().observe(name, new Election.Listener() {
            @Override
            public void onNext(LeaderResponse response) {
                leaders.add(response.getKv().getValue().toString(UTF_8));
            }

            @Override
            public void onError(Throwable error) {
                leaders.add(error.toString());
            }

            @Override
            public void onCompleted() {
                leaders.add("the stream ended");
            }
        });
        return leaders;
    }

    private Client connect(String password) {
        return Client.builder().endpoints(url).user(bytes("app")).password(bytes(password)).build();
    }

    private long grant() throws Exception {
        return await(client.getLeaseClient().grant(600)).getID();
    }

    private List<String> values(String prefix) throws Exception {
        var response = await(kv.get(bytes(prefix), GetOption.builder().isPrefix(true).build()));
        return response.getKvs().stream().map(found -> found.getValue().toString(UTF_8)).toList();
    }

    /** Polls until the prefix has this many keys. The test that runs this program limits the time. */
    private void awaitKeys(String prefix, int count) throws Exception {
        while (values(prefix).size() != count) {
            Thread.sleep(10);
        }
    }

    private static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }

    private static <T> T await(CompletableFuture<T> future) throws Exception {
        return future.get(TIMEOUT_SECONDS, SECONDS);
    }

    private static void expect(Object expected, Object actual) {
        if (!expected.equals(actual)) {
            throw new AssertionError("expected " + expected + ", got " + actual);
        }
    }

    private static void expectError(String text, CompletableFuture<?> future) throws Exception {
        try {
            throw new AssertionError("expected the error \"" + text + "\", got " + await(future));
        } catch (ExecutionException error) {
            Stream<Throwable> causes = Stream.iterate(error, Objects::nonNull, Throwable::getCause);
            if (causes.noneMatch(cause -> cause.toString().contains(text))) {
                throw error;
            }
        }
    }
}
