package calltest_test

import "context"

// traceKey is the key of a context value, such as a tracer adds.
type traceKey struct{}

// derive returns ctx, or a descendant that stays live while the program uses it.
func (p *program) derive(ctx context.Context) context.Context {
	if !p.sometimes("derive a context", 2) {
		return ctx
	}
	switch p.intN(3) {
	case 0:
		return p.derive(context.WithValue(ctx, traceKey{}, "span"))
	case 1:
		return p.derive(p.detach(ctx))
	default:
		return p.derive(p.limit(ctx))
	}
}

// detach returns a live context with the values of ctx, which may be done.
func (p *program) detach(ctx context.Context) context.Context {
	return p.limit(context.WithoutCancel(ctx))
}

// limit adds a timeout that only a call which hangs can reach.
func (p *program) limit(ctx context.Context) context.Context {
	ctx, cancel := context.WithTimeout(ctx, 10*patience)
	p.Cleanup(cancel)
	return ctx
}

// leaveBehind offers a context to later transactions, as a queue of audit events does.
func (p *program) leaveBehind(ctx context.Context) {
	p.sharing.Lock()
	defer p.sharing.Unlock()
	p.contexts = append(p.contexts, ctx)
}

// reuseOr returns a descendant of ctx, or of the context of any transaction so far, whatever its outcome.
func (p *program) reuseOr(ctx context.Context) context.Context {
	p.sharing.Lock()
	defer p.sharing.Unlock()
	if len(p.contexts) > 0 && p.sometimes("reuse the context of another transaction", 3) {
		ctx = p.detach(pick(p.dice, p.contexts...))
	}
	return p.derive(ctx)
}
