package main

import (
	"encoding/binary"
	"fmt"
	"log"
	"strings"
	"time"

	"github.com/IBM/sarama"
)

// followOffsets reads __consumer_offsets by the rules of the lag monitor Burrow, until it is
// killed. It prints "GROUP PARTITION OFFSET" for a commit, and "GROUP" for a deleted group.
func followOffsets(brokers string) {
	const topic = "__consumer_offsets"
	config := sarama.NewConfig()
	config.Consumer.Return.Errors = true
	config.Consumer.Retry.Backoff = 200 * time.Millisecond
	consumer, err := sarama.NewConsumer(strings.Split(brokers, ","), config)
	if err != nil {
		log.Fatal(err)
	}
	partitions, err := consumer.Partitions(topic)
	if err != nil {
		log.Fatal(err)
	}
	for _, partition := range partitions {
		reader, err := consumer.ConsumePartition(topic, partition, sarama.OffsetOldest)
		if err != nil {
			log.Fatal(err)
		}
		go func() {
			for err := range reader.Errors() {
				log.Print(err)
			}
		}()
		go func() {
			for message := range reader.Messages() {
				printCommit(message.Key, message.Value)
			}
			log.Fatalf("Sarama has stopped reading partition %d", partition)
		}()
	}
	select {}
}

func cutString(bytes []byte) (string, []byte) {
	end := 2 + binary.BigEndian.Uint16(bytes)
	return string(bytes[2:end]), bytes[end:]
}

// The tombstone of an offset is ignored.
func printCommit(key, value []byte) {
	group, rest := cutString(key[2:])
	isOffset := binary.BigEndian.Uint16(key) < 2
	if isOffset && len(value) > 0 {
		_, partition := cutString(rest)
		fmt.Println(group, binary.BigEndian.Uint32(partition), binary.BigEndian.Uint64(value[2:]))
	} else if !isOffset && len(value) == 0 {
		fmt.Println(group)
	}
}
