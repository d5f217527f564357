package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const prefix = "/registry/pods/"

// headerSize is the length of the start of a value: the object's index and its generation, which
// is the number of its updates.
const headerSize = 8

// maxRetries limits the repetitions of a write that found SQLite locked.
const maxRetries = 3

// object is a key and the state of its last acknowledged write.
type object struct {
	key        string
	revision   int64
	generation uint32
}

type workload struct {
	client  *clientv3.Client
	objects []object
}

func newWorkload(client *clientv3.Client) *workload {
	w := &workload{client: client, objects: make([]object, *objects)}
	for i := range w.objects {
		w.objects[i].key = fmt.Sprintf("%steam-%03d/web-7d4b9c8f6d-%07d", prefix, i%100, i)
	}
	return w
}

// header decodes the start of a value.
func (w *workload) header(kv *mvccpb.KeyValue) (index int, generation uint32, err error) {
	if kv == nil {
		return 0, 0, errors.New("an event lacks its current or previous value")
	}
	if len(kv.Value) != *valueSize {
		return 0, 0, fmt.Errorf("the value of %q has %d bytes", kv.Key, len(kv.Value))
	}
	index = int(binary.BigEndian.Uint32(kv.Value))
	if index >= len(w.objects) || w.objects[index].key != string(kv.Key) {
		return 0, 0, fmt.Errorf("%q has the value of another key", kv.Key)
	}
	return index, binary.BigEndian.Uint32(kv.Value[4:]), nil
}

// write creates or updates an object with the transaction of OptimisticPut in etcd's
// client/v3/kubernetes, as kube-apiserver calls it. Kine accepts no other shape.
func (w *workload) write(ctx context.Context, index int, value []byte) error {
	o := &w.objects[index]
	exists := o.revision != 0
	if exists {
		o.generation++
	}
	binary.BigEndian.PutUint32(value, uint32(index))
	binary.BigEndian.PutUint32(value[4:], o.generation)
	txn := w.client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(o.key), "=", o.revision)).Then(clientv3.OpPut(o.key, string(value)))
	if exists {
		txn = txn.Else(clientv3.OpGet(o.key))
	}
	response, err := txn.Commit()
	// On a slow disk, kine can starve a writer beyond SQLite's busy timeout. Nothing was written then.
	for retry := 0; retry < maxRetries && err != nil && strings.Contains(err.Error(), "database is locked"); retry++ {
		response, err = txn.Commit()
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", o.key, err)
	}
	if !response.Succeeded {
		return fmt.Errorf("write %s: its mod revision is not %d", o.key, o.revision)
	}
	o.revision = response.Header.Revision
	return nil
}

// writeAll makes count writes, cycling through the objects. Each object has one writer, so no guard fails.
func (w *workload) writeAll(ctx context.Context, count int) ([]time.Duration, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	latencies := make([]time.Duration, count)
	var group sync.WaitGroup
	for writer := range *writers {
		group.Go(func() {
			value := make([]byte, *valueSize)
			random := rand.NewChaCha8([32]byte{byte(writer)})
			for n := range count {
				index := n % len(w.objects)
				if index%*writers != writer {
					continue
				}
				// Repeated values would favour a store that compresses.
				_, _ = random.Read(value) // Never fails.
				start := time.Now()
				if err := w.write(ctx, index, value); err != nil {
					fail(err)
					return
				}
				latencies[n] = time.Since(start)
			}
		})
	}
	group.Wait()
	return latencies, context.Cause(ctx)
}

func (w *workload) create(ctx context.Context) ([]time.Duration, error) {
	return w.writeAll(ctx, len(w.objects))
}

func (w *workload) warm(ctx context.Context) ([]time.Duration, error) {
	return w.writeAll(ctx, *warmUp)
}

// updateAndWatch returns once every update is acknowledged and the watch has received its event.
func (w *workload) updateAndWatch(ctx context.Context) ([]time.Duration, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	seen := slices.Clone(w.objects)
	var revision int64
	for _, o := range seen {
		revision = max(revision, o.revision)
	}
	events := w.client.Watch(clientv3.WithRequireLeader(ctx), prefix,
		clientv3.WithPrefix(), clientv3.WithRev(revision+1), clientv3.WithPrevKV())
	watched := make(chan error, 1)
	go func() { watched <- w.checkEvents(events, seen, revision) }()
	latencies, err := w.writeAll(ctx, *updates)
	if err != nil {
		return nil, err
	}
	if err := <-watched; err != nil {
		return nil, fmt.Errorf("watch: %w", err)
	}
	if !slices.Equal(seen, w.objects) {
		return nil, errors.New("watch: the last events differ from the acknowledged writes")
	}
	return latencies, nil
}

// checkEvents applies one event per update to seen. Revisions must increase, and each event must
// follow the previous one of its key.
func (w *workload) checkEvents(events clientv3.WatchChan, seen []object, revision int64) error {
	received := 0
	for response := range events {
		if err := response.Err(); err != nil {
			return err
		}
		for _, event := range response.Events {
			index, generation, err := w.header(event.Kv)
			previousIndex, previousGeneration, previousErr := w.header(event.PrevKv)
			if err := errors.Join(err, previousErr); err != nil {
				return err
			}
			o := &seen[index]
			if event.Kv.ModRevision <= revision {
				return fmt.Errorf("revision %d arrived after revision %d", event.Kv.ModRevision, revision)
			}
			if generation != o.generation+1 || previousIndex != index || previousGeneration != o.generation {
				return fmt.Errorf("%s changed from generation %d to %d after an event for %d", o.key, previousGeneration, generation, o.generation)
			}
			revision = event.Kv.ModRevision
			o.revision, o.generation = revision, generation
		}
		if received += len(response.Events); received >= *updates {
			return nil
		}
	}
	return fmt.Errorf("closed after %d of %d events", received, *updates)
}

// list reads all objects repeatedly, with one request in flight.
func (w *workload) list(ctx context.Context) (latencies []time.Duration, err error) {
	for range *lists {
		pages, err := w.listOnce(ctx)
		if err != nil {
			return nil, err
		}
		latencies = append(latencies, pages...)
	}
	return latencies, nil
}

// listOnce reads the first page at the current revision, and the other pages at the same revision.
func (w *workload) listOnce(ctx context.Context) (latencies []time.Duration, err error) {
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(prefix))
	var revision int64
	var last []byte
	listed := 0
	for from, more := prefix, true; more; from = string(last) + "\x00" {
		start := time.Now()
		page, err := w.client.Get(ctx, from, end, clientv3.WithLimit(*pageSize), clientv3.WithRev(revision))
		if err != nil {
			return nil, err
		}
		latencies = append(latencies, time.Since(start))
		for _, kv := range page.Kvs {
			index, generation, err := w.header(kv)
			if err != nil {
				return nil, err
			}
			if o := w.objects[index]; generation != o.generation || kv.ModRevision != o.revision || o.key <= string(last) {
				return nil, fmt.Errorf("%s is stale or out of order", o.key)
			}
			last = kv.Key
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
		listed += len(page.Kvs)
		more = page.More
	}
	if listed != len(w.objects) {
		return nil, fmt.Errorf("got %d of %d objects", listed, len(w.objects))
	}
	return latencies, nil
}
