package kgoopts

import (
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/internal/worker"
)

// RequestHook reports each request of a client to a meter.
type RequestHook struct{ Meter *worker.Meter }

// OnBrokerWrite implements kgo.HookBrokerWrite.
func (h RequestHook) OnBrokerWrite(kgo.BrokerMetadata, int16, int, time.Duration, time.Duration, error) {
	h.Meter.Requested()
}
