// Command kafkatest runs real Kafka brokers for tests and for people.
//
//	kafkatest exec -- CMD ARGS   runs CMD with clusters shared by all its processes
//	kafkatest run [flags]        runs one cluster until Ctrl-C
//
// exec sets KTXN_KAFKATEST for CMD and exits with CMD's code:
//
//	go run ./internal/testkit/kafkatest/cmd/kafkatest exec -- go test ./...
//
// The brokers need Java 17 and Maven. See package kafkatest.
package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

const usage = `kafkatest runs real Kafka brokers, which need Java 17 and Maven.

usage:
  kafkatest run [flags]         runs one cluster until Ctrl-C and prints its
                                bootstrap servers; run -h lists the flags
  kafkatest exec -- CMD ARGS    runs CMD, whose tests share clusters that are
                                started on demand; exits with CMD's code
`

// codes of the shell: misuse, and a failure of our own rather than of CMD.
const (
	exitUsage  = 2
	exitFailed = 125
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := command(ctx, os.Args[1:])
	stop()
	os.Exit(code)
}

func command(ctx context.Context, args []string) int {
	misused := func() int {
		fmt.Fprint(os.Stderr, usage)
		return exitUsage
	}
	if len(args) == 0 {
		return misused()
	}
	name, args := args[0], args[1:]
	if isHelp(name) || name != "run" && len(args) > 0 && isHelp(args[0]) {
		fmt.Print(usage)
		return 0
	}
	var err error
	code := 0
	switch name {
	case "exec":
		if len(args) > 0 && args[0] == "--" {
			args = args[1:]
		}
		if len(args) == 0 {
			return misused()
		}
		code, err = execute(ctx, args)
	case "run":
		err = runCluster(ctx, args)
	default:
		return misused()
	}
	if errors.Is(err, flag.ErrHelp) {
		return 0
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return exitFailed
	}
	return code
}

func isHelp(arg string) bool {
	return arg == "-h" || arg == "-help" || arg == "--help" || arg == "help"
}

// execute runs a command beside a server and returns its exit code.
func execute(ctx context.Context, args []string) (int, error) {
	s, err := kafkatest.Listen()
	if err != nil {
		return 0, err
	}
	serving, end := context.WithCancel(context.Background())
	served := make(chan error, 1)
	go func() { served <- s.Serve(serving) }()

	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.Env = append(os.Environ(), "KTXN_KAFKATEST="+s.Addr())
	// Ctrl-C reaches the command by the terminal; a signal to this process alone
	// is passed on. The clusters stay until the command has ended.
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	err = cmd.Run()
	end()
	if serr := <-served; serr != nil {
		return 0, serr
	}
	var exit *exec.ExitError
	switch {
	case errors.As(err, &exit) && exit.ExitCode() >= 0:
		return exit.ExitCode(), nil
	case err != nil:
		return 0, fmt.Errorf("kafkatest: %s: %w", strings.Join(args, " "), err)
	}
	return 0, nil
}

// runCluster runs a cluster for a person.
func runCluster(ctx context.Context, args []string) error {
	spec := kafkatest.Latest()
	fs := flag.NewFlagSet("run", flag.ContinueOnError)
	fs.StringVar(&spec.Version, "version", spec.Version, "release of Apache Kafka")
	fs.IntVar(&spec.Nodes, "nodes", spec.Nodes, "1, 3 or 6")
	fs.IntVar(&spec.TransactionVersion, "transaction-version", spec.TransactionVersion, "finalized transaction.version, -1 for the broker's default")
	fs.IntVar(&spec.ShareVersion, "share-version", spec.ShareVersion, "finalized share.version, -1 for the broker's default")
	fs.BoolVar(&spec.UnstableAPIs, "unstable", false, "expose API versions that are not settled")
	fs.BoolVar(&spec.Secure, "secure", false, "SASL_SSL and ACLs; prints a Java client's properties")
	fs.BoolVar(&spec.TwoPhaseCommit, "2pc", false, "allow transactions without a timeout")
	fs.StringVar(&spec.JVM, "jvm", "", "flags of each node's Java instead of those that start fast")
	fs.StringVar(&spec.Overrides, "set", "", "lines for server.properties")
	fs.BoolVar(&spec.Proxied, "proxied", false, "clients and replicas pass through a proxy in front of each node")
	control := fs.Bool("control", false, "read the lines \"cut N\", \"reconnect N\" and \"connections N\" for node N from standard input; implies -proxied")
	roundTrip := fs.Duration("round-trip", 0, "network round trip, such as 2ms; implies -proxied")
	if err := fs.Parse(args); err != nil {
		return err
	}
	if *roundTrip < 0 {
		return fmt.Errorf("kafkatest: -round-trip %v is negative", *roundTrip)
	}
	spec.Proxied = spec.Proxied || *control || *roundTrip > 0
	c, err := kafkatest.Start(ctx, spec)
	if err != nil {
		return err
	}
	defer c.Close()
	if spec.Proxied {
		_ = c.SetRoundTrip(*roundTrip) // the cluster has proxies
	}
	if *control {
		go controlProxies(c)
	}
	fmt.Fprintf(os.Stderr, "%s runs; Ctrl-C ends it\n", c.Spec())
	if spec.Secure {
		fmt.Print(c.JavaProperties(kafkatest.SuperUser))
	} else {
		fmt.Println(strings.Join(c.Seeds(), ","))
	}
	<-ctx.Done()
	return nil
}

// controlProxies runs the commands on standard input.
func controlProxies(c *kafkatest.Cluster) {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var verb string
		var node int
		_, err := fmt.Sscan(lines.Text(), &verb, &node)
		valid := err == nil && node >= 1 && node <= c.Spec().Nodes
		switch {
		case valid && verb == "cut":
			err = c.CutOff(node)
		case valid && verb == "reconnect":
			err = c.Reconnect(node)
		case valid && verb == "connections":
			fmt.Println(c.Connections(node))
		default:
			err = fmt.Errorf("kafkatest: %q: want cut, reconnect or connections, and a node's ID", lines.Text())
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
		}
	}
}
