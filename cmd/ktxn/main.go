// Command ktxn inspects, ends and repairs Kafka transactions, whichever client
// wrote them:
//
//	export KTXN_BROKERS=localhost:9092
//	ktxn list --state ongoing   # the open transactions
//	ktxn hanging                # what holds back read_committed consumers
//	ktxn dlq list bad-orders    # a topic's dead letters, by cause
//
// To commit or abort prepared transactions from a Go program, use the Committer of
// [github.com/ktxn/ktxn/txnsession] instead.
//
// The command also checks a service's ACLs and settings, replays dead letters, and
// manages the claim logs of share groups. Run "ktxn help", or see the
// [command guide] and the [connection settings].
//
// [command guide]: https://github.com/ktxn/ktxn/blob/main/docs/command.md
// [connection settings]: https://github.com/ktxn/ktxn/blob/main/docs/reference/connecting.md
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the process
	a := &app{stdin: os.Stdin, stdout: os.Stdout, stderr: os.Stderr, getenv: os.Getenv, isInteractive: isTerminal(os.Stdin) && isTerminal(os.Stderr)}
	os.Exit(a.run(ctx, os.Args[1:]))
}
