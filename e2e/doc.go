// Package e2e tests the whole module against a real Apache Kafka. Other clients verify the
// results: kgo, Java's producer and consumers, and Flink's committer.
//
// Each package has its own tests. The tests here need several packages or a real broker, and
// also run on an embedded cluster where it supports them.
//
// The torture command runs transactions for longer, while nodes are killed:
//
//	go run ./e2e/cmd/torture -duration 3m
package e2e
