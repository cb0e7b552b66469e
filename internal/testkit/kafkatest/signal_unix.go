//go:build unix

package kafkatest

import (
	"errors"
	"os"
	"syscall"
)

// pause stops a running process, and waits until all its threads have stopped. They run on, and
// serve requests, until the thread that the kernel chose for the signal gets a CPU.
func pause(p *os.Process) error {
	if err := p.Signal(syscall.SIGSTOP); err != nil {
		return err
	}
	for {
		var status syscall.WaitStatus
		switch _, err := syscall.Wait4(p.Pid, &status, syscall.WUNTRACED, nil); {
		case errors.Is(err, syscall.EINTR):
		case err == nil && !status.Stopped():
			return os.ErrProcessDone
		default:
			return err
		}
	}
}

func resume(p *os.Process) error { return p.Signal(syscall.SIGCONT) }

// killTree kills a child and its children: mvn is a script that starts Java.
func killTree(p *os.Process) error { return syscall.Kill(-p.Pid, syscall.SIGKILL) }

// terminate sends SIGTERM.
func terminate(p *os.Process) error { return p.Signal(syscall.SIGTERM) }
