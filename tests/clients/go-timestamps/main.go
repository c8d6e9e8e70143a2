// Produces one compressed batch with kafka-go or sarama. In the pinned versions neither puts the
// newest time of the records into the batch header.
//
// Usage: go-timestamps kafka-go|sarama BROKER TOPIC CODEC TIME_MS...
//
// With the arguments "offsets BROKERS" it follows the committed offsets instead; see offsets.go.
package main

import (
	"context"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
)

func withKafkaGo(broker, topic, codec string, times []time.Time) error {
	writer := kafka.Writer{
		Addr:         kafka.TCP(broker),
		Topic:        topic,
		RequiredAcks: kafka.RequireAll,
		BatchSize:    len(times),
	}
	defer writer.Close()
	if err := writer.Compression.UnmarshalText([]byte(codec)); err != nil {
		return err
	}
	var messages []kafka.Message
	for index, at := range times {
		messages = append(messages, kafka.Message{Value: []byte(strconv.Itoa(index)), Time: at})
	}
	return writer.WriteMessages(context.Background(), messages...)
}

func withSarama(broker, topic, codec string, times []time.Time) error {
	config := sarama.NewConfig()
	config.Producer.Return.Successes = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Flush.Messages = len(times)
	config.Producer.Flush.Frequency = 10 * time.Second
	if err := config.Producer.Compression.UnmarshalText([]byte(codec)); err != nil {
		return err
	}
	producer, err := sarama.NewSyncProducer([]string{broker}, config)
	if err != nil {
		return err
	}
	defer producer.Close()
	var messages []*sarama.ProducerMessage
	for index, at := range times {
		value := sarama.StringEncoder(strconv.Itoa(index))
		message := &sarama.ProducerMessage{Topic: topic, Value: value, Timestamp: at}
		messages = append(messages, message)
	}
	return producer.SendMessages(messages)
}

func main() {
	if len(os.Args) == 3 && os.Args[1] == "offsets" {
		followOffsets(os.Args[2])
	}
	if len(os.Args) < 6 {
		log.Fatal("usage: go-timestamps kafka-go|sarama BROKER TOPIC CODEC TIME_MS...")
	}
	var times []time.Time
	for _, text := range os.Args[5:] {
		ms, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			log.Fatal(err)
		}
		times = append(times, time.UnixMilli(ms))
	}
	produce := withKafkaGo
	if os.Args[1] == "sarama" {
		produce = withSarama
	}
	if err := produce(os.Args[2], os.Args[3], os.Args[4], times); err != nil {
		log.Fatal(err)
	}
}
