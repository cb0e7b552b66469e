package shareconsumer

import (
	"context"
	"time"
)

func OnNoRenewals(fn func(why error)) Opt { return opt{func(c *config) { c.onNoRenewals = fn }} }

func (r *Record) Held() bool { return r.held() }

// LockDuration is what the broker granted.
func (r *Record) LockDuration() time.Duration {
	r.lock.from.proto.mu.Lock()
	defer r.lock.from.proto.mu.Unlock()
	return r.lock.from.lockDuration
}

func (c *Consumer) Drain(ctx context.Context) []*Record { return c.proto.drain(ctx) }

// BeforeStaging has fn run in AcknowledgeTransactionally, when the consumer has looked at the records and
// the session has not heard of the call.
func (c *Consumer) BeforeStaging(fn func()) { c.txns.beforeStaging = fn }
