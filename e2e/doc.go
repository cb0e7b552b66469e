// Package e2e has tests of the whole module on a real Apache Kafka. Other clients check
// the results: kgo, Java's producer and consumers, Flink's committer.
//
// The tests of each package are beside it. Those here need several packages or a real
// broker, and run on an embedded cluster as well where that can serve them.
//
// A program runs transactions for longer, while nodes are killed:
//
//	go run ./e2e/cmd/torture -duration 3m
package e2e
