// The franz-go applications, selected by the argument. corpus.toml describes the mistakes.
package main

import (
	"context"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

var (
	ctx = context.Background()
	// The same after a restart, so that the instance rejoins at once.
	name = "corpus-" + os.Getenv("DRILL_INSTANCE")
)

func main() {
	applications := map[string]func(){
		"go-transact-session":          transactSession,
		"go-auto-commit":               func() { autoCommit() },
		"go-greedy-auto-commit":        func() { autoCommit(kgo.GreedyAutoCommit()) },
		"go-expect-redelivery":         expectRedelivery,
		"go-unordered-workers":         unorderedWorkers,
		"go-idempotence-only":          idempotenceOnly,
		"go-offsets-after-transaction": offsetsAfterTransaction,
	}
	if len(os.Args) != 2 || applications[os.Args[1]] == nil {
		log.Fatal("expected the name of a Go application in corpus.toml")
	}
	applications[os.Args[1]]()
}

// check exits on an error. The next start resumes at the committed offsets.
func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func connection(extra ...kgo.Opt) []kgo.Opt {
	return append(extra,
		kgo.SeedBrokers(os.Getenv("KAFKA_BOOTSTRAP_SERVERS")),
		kgo.AllowAutoTopicCreation(),
	)
}

func member(extra ...kgo.Opt) []kgo.Opt {
	return append(connection(extra...),
		kgo.ConsumeTopics("input"),
		kgo.ConsumerGroup("corpus"),
		kgo.InstanceID(name),
		kgo.HeartbeatInterval(500*time.Millisecond),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
	)
}

func newClient(options []kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(options...)
	check(err)
	return client
}

// fence aborts the transaction that a crash left open, which would otherwise have to time out.
func fence(client *kgo.Client) {
	_, _, err := client.ProducerID(ctx)
	check(err)
}

func poll(client *kgo.Client) []*kgo.Record {
	fetches := client.PollRecords(ctx, 100)
	check(fetches.Err())
	return fetches.Records()
}

// deliver produces a copy of each record, and waits for the acknowledgements.
func deliver(client *kgo.Client, records ...*kgo.Record) error {
	var copies []*kgo.Record
	for _, record := range records {
		copies = append(copies, &kgo.Record{Topic: "output", Key: record.Key, Value: record.Value})
	}
	return client.ProduceSync(ctx, copies...).FirstErr()
}

func transactSession() {
	session, err := kgo.NewGroupTransactSession(member(kgo.TransactionalID(name))...)
	check(err)
	fence(session.Client())
	for {
		records := poll(session.Client())
		check(session.Begin())
		check(deliver(session.Client(), records...))
		// After a rebalance, End aborts and returns to the committed offsets.
		_, err := session.End(ctx, kgo.TryCommit)
		check(err)
	}
}

// autoCommit is correct by default, because a poll is only committed once the next one starts.
func autoCommit(options ...kgo.Opt) {
	client := newClient(member(options...))
	for {
		check(deliver(client, poll(client)...))
	}
}

func expectRedelivery() {
	client := newClient(member(kgo.DisableAutoCommit()))
	for {
		records := poll(client)
		if err := deliver(client, records...); err != nil {
			log.Print(err)
			continue
		}
		check(client.CommitRecords(ctx, records...))
	}
}

func unorderedWorkers() {
	client := newClient(member(kgo.AutoCommitMarks()))
	queue := make(chan *kgo.Record)
	var committing sync.Mutex
	var commits atomic.Int64
	for range 8 {
		go func() {
			for record := range queue {
				// Stands for a call to another service, which is slow for some records.
				if record.Offset%20 == 0 {
					awaitOvertaking(&commits)
				}
				check(deliver(client, record))
				committing.Lock()
				client.MarkCommitRecords(record)
				check(client.CommitMarkedOffsets(ctx))
				commits.Add(1)
				committing.Unlock()
			}
		}()
	}
	for {
		for _, record := range poll(client) {
			queue <- record
		}
	}
}

// awaitOvertaking waits for 20 other commits, or two seconds. A fixed delay would let no record
// overtake on a busy machine.
func awaitOvertaking(commits *atomic.Int64) {
	goal, deadline := commits.Load()+20, time.Now().Add(2*time.Second)
	for commits.Load() < goal && time.Now().Before(deadline) {
		time.Sleep(100 * time.Millisecond)
	}
}

// idempotenceOnly relies on the producer's idempotence, which franz-go enables by default.
func idempotenceOnly() {
	client := newClient(member(kgo.DisableAutoCommit()))
	for {
		records := poll(client)
		check(deliver(client, records...))
		check(client.CommitRecords(ctx, records...))
	}
}

func offsetsAfterTransaction() {
	producer := newClient(connection(kgo.TransactionalID(name)))
	fence(producer)
	consumer := newClient(member(kgo.DisableAutoCommit()))
	for {
		records := poll(consumer)
		check(producer.BeginTransaction())
		check(deliver(producer, records...))
		check(producer.EndTransaction(ctx, kgo.TryCommit))
		check(consumer.CommitRecords(ctx, records...))
	}
}
