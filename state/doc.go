// Package state keeps a value for each key of a Kafka topic in memory.
//
//	prices, err := state.NewView(nc, "prices", state.JSON[int]())
//	go func() { stopped <- prices.Run(ctx) }()
//	price, ok, err := prices.Get(ctx, []byte("tea"))
//
// A [View] is a read-only table of a topic, usually a compacted one. It serves lookups from any goroutine, such as a
// txnloop handler or an HTTP handler. See the [guide].
//
// [guide]: https://github.com/ktxn/ktxn/blob/main/docs/state.md
package state
