package transport

import (
	"runtime"

	"github.com/twmb/franz-go/pkg/kgo"
)

// peek returns the value that opts give to an option, without their hooks or logger seeing a client.
//
// Only a client can read an option. kgo calls OnNewClient on the hooks in order, before it starts any
// goroutine, so the first hook reads the value and ends the goroutine that is creating the client.
func peek[T any](opts []kgo.Opt, option any) (v T, err error) {
	if len(opts) == 0 {
		return v, nil
	}
	first := kgo.WithHooks(peeker(func(cl *kgo.Client) { v = value(cl, option, v) }))
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, err = kgo.NewClient(append([]kgo.Opt{first}, opts...)...)
	}()
	<-done
	return v, err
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
