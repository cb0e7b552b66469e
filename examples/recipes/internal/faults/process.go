//go:build unix

package main

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

// process is a worker or a committer, which is restarted after each kill. One goroutine at a time calls its methods.
type process struct {
	role, name string
	command    []string
	logPath    string
	network    *network
	fail       func(error) // is called if the process exits by itself

	running *incarnation
}

type incarnation struct {
	cmd       *exec.Cmd
	isStopped atomic.Bool // the run has told it to exit
	logStart  int64       // the size of the log before it started
	exited    chan struct{}
	err       error // set before exited is closed
}

func newProcess(r *run, role, name string, args []string, fail func(error)) (*process, error) {
	network, err := listen(r.cluster.Seeds())
	if err != nil {
		return nil, err
	}
	return &process{
		role: role, name: name, network: network, fail: fail,
		command: append([]string{r.program(), "-brokers", strings.Join(network.seeds(), ",")}, args...),
		logPath: filepath.Join(r.dir, role+"-"+name+".log"),
	}, nil
}

func (p *process) start() error {
	logFile, err := os.OpenFile(p.logPath, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer logFile.Close()
	logStart, err := logFile.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	in := &incarnation{cmd: exec.Command(p.command[0], p.command[1:]...), logStart: logStart, exited: make(chan struct{})}
	in.cmd.Stderr = logFile
	if err := in.cmd.Start(); err != nil {
		return err
	}
	p.running = in
	go func() {
		defer close(in.exited)
		in.err = in.cmd.Wait()
		if !in.isStopped.Load() {
			p.fail(fmt.Errorf("%s %s has exited by itself, with %v", p.role, p.name, in.cmd.ProcessState))
		}
	}()
	return nil
}

func (p *process) signal(s syscall.Signal) error { return p.running.cmd.Process.Signal(s) }

func (p *process) kill() {
	p.running.isStopped.Store(true)
	_ = p.signal(syscall.SIGKILL) // it may have exited
	<-p.running.exited
}

// interrupt stops the process as a deployment does, and requires a clean exit within Kubernetes' grace period.
func (p *process) interrupt(ctx context.Context) error {
	p.running.isStopped.Store(true)
	if err := p.signal(syscall.SIGTERM); err != nil {
		return err
	}
	select {
	case <-p.running.exited:
		if err := p.running.err; err != nil {
			return fmt.Errorf("%s %s has failed to stop: %w", p.role, p.name, err)
		}
		return nil
	case <-time.After(30 * time.Second):
		return fmt.Errorf("%s %s does not stop", p.role, p.name)
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (p *process) begin(f fault, _ *rand.Rand) (role, name string, end func(context.Context) error, err error) {
	switch f {
	case killed:
		p.kill()
		end = func(context.Context) error { return p.start() }
	case frozen:
		err = p.signal(syscall.SIGSTOP)
		end = func(context.Context) error { return p.signal(syscall.SIGCONT) }
	case cutOff:
		p.network.cut()
		end = func(context.Context) error {
			p.network.reconnect()
			return nil
		}
	}
	return p.role, p.name, end, err
}
