package wait

import "context"

// JoinContext returns a child of ctx that is also canceled when other is, with other's
// cause.
func JoinContext(ctx, other context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(other, func() { cancel(context.Cause(other)) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}
