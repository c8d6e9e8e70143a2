package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// share is a share consumer that runs until it is killed; see ../README.md.
func share(bootstrap, topic, group string) error {
	// By partition: whether every acknowledgement of the current poll has succeeded.
	var succeeded sync.Map
	client, err := kgo.NewClient(
		kgo.SeedBrokers(bootstrap),
		kgo.RetryBackoffFn(func(int) time.Duration { return 100 * time.Millisecond }),
		kgo.MetadataMinAge(100*time.Millisecond),
		kgo.FetchMaxWait(500*time.Millisecond),
		kgo.ShareGroup(group),
		kgo.ConsumeTopics(topic),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
			for _, result := range results {
				if result.Err != nil {
					fmt.Fprintln(os.Stderr, result.Err)
					succeeded.Store(result.Partition, false)
				}
				succeeded.LoadOrStore(result.Partition, true)
			}
		}),
	)
	if err != nil {
		return err
	}
	defer client.Close()
	for idle := time.Now(); ; {
		began := time.Now()
		records := pollShare(client)
		if len(records) == 0 {
			idle = began
			continue
		}
		for _, r := range records {
			fmt.Printf("delivered\t%s\t%d\n", r.Value, idle.UnixMilli())
		}
		time.Sleep(30 * time.Millisecond)
		succeeded.Clear()
		var accepted []*kgo.Record
		for _, r := range records {
			if r.Offset%10 == 0 && r.DeliveryCount() == 1 {
				r.Ack(kgo.AckRelease)
			} else {
				fmt.Printf("accepted\t%s\n", r.Value)
				r.Ack(kgo.AckAccept)
				accepted = append(accepted, r)
			}
		}
		if err := client.FlushAcks(context.Background()); err != nil {
			return err
		}
		for _, r := range accepted {
			if result, _ := succeeded.Load(r.Partition); result == true {
				fmt.Printf("confirmed\t%s\t%d\n", r.Value, time.Now().UnixMilli())
			}
		}
	}
}

func pollShare(client *kgo.Client) []*kgo.Record {
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	fetches := client.PollFetches(ctx)
	for _, failed := range fetches.Errors() {
		if !errors.Is(failed.Err, context.DeadlineExceeded) {
			fmt.Fprintln(os.Stderr, failed.Err)
		}
	}
	return fetches.Records()
}
