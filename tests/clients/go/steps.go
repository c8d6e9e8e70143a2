package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// steps runs the steps of transactions that standard input names; see ../README.md.
func steps(bootstrap string) error {
	options := []kgo.Opt{kgo.TransactionalID("steps"), kgo.DefaultProduceTopic("t")}
	client, err := connect(bootstrap, options...)
	if err != nil {
		return err
	}
	defer func() { client.Close() }()
	begin := func() error {
		err := client.BeginTransaction()
		if !errors.Is(err, kerr.ProducerFenced) {
			return err
		}
		// franz-go aborts with InitProducerId, which fences it under transaction.version 1.
		next, err := connect(bootstrap, options...)
		if err != nil {
			return err
		}
		client.Close()
		client = next
		return client.BeginTransaction()
	}
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	abort := func() error {
		if err := client.AbortBufferedRecords(ctx); err != nil {
			return err
		}
		return client.EndTransaction(ctx, kgo.TryAbort)
	}
	var sent chan error
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		response := "ok"
		switch step, value, _ := strings.Cut(lines.Text(), " "); step {
		case "send":
			result := make(chan error, 1)
			sent, err = result, begin()
			client.Produce(ctx, kgo.StringRecord(value), func(_ *kgo.Record, err error) {
				result <- err
			})
		case "abort":
			err = abort()
		default:
			var rejected *kerr.Error
			if err = <-sent; err == nil {
				err = client.EndTransaction(ctx, kgo.TryCommit)
			} else if errors.As(err, &rejected) {
				response, err = fmt.Sprint("aborted ", rejected.Code), abort()
			}
		}
		if err != nil {
			return err
		}
		fmt.Println(response)
	}
	return nil
}
