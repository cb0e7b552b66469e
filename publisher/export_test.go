package publisher

import "github.com/ktxn/ktxn/txnsession"

// Pool returns the publisher's sessions.
func (p *Publisher) Pool() *txnsession.Pool { return p.pool }
