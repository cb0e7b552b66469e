package shareconsumer

import "context"

func OnNoRenewals(fn func(why error)) Opt { return opt{func(c *config) { c.onNoRenewals = fn }} }

func (r *Record) Held() bool { return r.held() }

func (c *Consumer) Drain(ctx context.Context) []*Record { return c.drain(ctx) }
