module github.com/ktxn/ktxn/bench

go 1.26.0

require (
	github.com/confluentinc/confluent-kafka-go/v2 v2.14.1
	golang.org/x/sync v0.25.0
)
