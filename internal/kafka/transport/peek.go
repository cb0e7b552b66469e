package transport

import (
	"context"
	"runtime"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
)

// peek returns the value that opts give to an option, without their hooks or logger seeing a client.
func peek[T any](opts []kgo.Opt, option any) (v T, err error) {
	if len(opts) == 0 {
		return v, nil
	}
	err = Inspect(opts, func(cl *kgo.Client) { v = value(cl, option, v) })
	return v, err
}

// Inspect calls read with a client that has opts, and is good only for OptValue. The hooks, logger and SASL
// mechanisms in opts never see that client. It fails if kgo rejects opts.
//
// Only a client can read an option. kgo calls OnNewClient on the hooks in order, before it starts any
// goroutine, so the first hook reads the values and ends the goroutine that is creating the client.
func Inspect(opts []kgo.Opt, read func(*kgo.Client)) (err error) {
	first := kgo.WithHooks(peeker(read))
	detached := kgo.WithContext(context.Background()) // the client is never closed, so it would stay a child of the user's context
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, err = kgo.NewClient(slices.Concat([]kgo.Opt{first}, opts, []kgo.Opt{detached})...)
	}()
	<-done
	return err
}

// peeker is a hook that reads from a new client, and then ends the goroutine that is creating it.
type peeker func(*kgo.Client)

func (read peeker) OnNewClient(cl *kgo.Client) {
	read(cl)
	runtime.Goexit()
}

func isPeeker(h kgo.Hook) bool {
	_, ok := h.(peeker)
	return ok
}
