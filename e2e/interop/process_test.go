//go:build interop

package interop_test

import (
	"bufio"
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

// buildPrograms returns the command of each client, by the name that it appends to its output.
func buildPrograms(t *testing.T, c *kafkatest.Cluster) map[string][]string {
	dir := t.TempDir()
	java, err := kafkatest.CompileJava(t.Context(), c, "_java/Client.java", dir)
	require.NoError(t, err)
	build := exec.CommandContext(t.Context(), "go", "build", "-modfile=_librdkafka/deps.mod", "-o", dir+"/librdkafka", "./_librdkafka")
	// A workspace rejects -modfile. With CGO_ENABLED, the error names a missing C compiler.
	build.Env = append(build.Environ(), "GOWORK=off", "CGO_ENABLED=1")
	out, err := build.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return map[string][]string{"java": java, "librdkafka": {dir + "/librdkafka"}}
}

// process is a running program. Unlike a child.Worker, it has arguments and may log to stderr.
type process struct {
	name   string
	cmd    *exec.Cmd
	stdin  io.Writer
	exited chan struct{}

	mu       sync.Mutex
	printed  []string
	isKilled bool
}

// startProcess starts a program that runs until it is killed or the test ends. A failed test logs its stderr.
func startProcess(t *testing.T, name string, command []string) *process {
	p := &process{name: name, cmd: exec.Command(command[0], command[1:]...), exited: make(chan struct{})}
	var stderr strings.Builder
	p.cmd.Stderr = &stderr
	stdout, err := p.cmd.StdoutPipe()
	require.NoError(t, err)
	p.stdin, err = p.cmd.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, p.cmd.Start())
	go func() {
		defer close(p.exited)
		for lines := bufio.NewScanner(stdout); lines.Scan(); {
			p.mu.Lock()
			p.printed = append(p.printed, lines.Text())
			p.mu.Unlock()
		}
		err := p.cmd.Wait()
		p.mu.Lock()
		defer p.mu.Unlock()
		if !p.isKilled {
			t.Errorf("%s has exited: %v", name, err)
		}
	}()
	t.Cleanup(func() {
		if p.kill(); t.Failed() {
			t.Logf("stderr of %s:\n%s", name, stderr.String())
		}
	})
	return p
}

// kill sends SIGKILL, and waits until the process has exited.
func (p *process) kill() {
	p.mu.Lock()
	p.isKilled = true
	p.mu.Unlock()
	_ = p.cmd.Process.Kill() // it may have exited already
	<-p.exited
}

// tell sends a command. It ignores errors, since an exit fails the test.
func (p *process) tell(command string) { fmt.Fprintln(p.stdin, command) }

func (p *process) lines() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.printed)
}

// count returns how often the process has printed a line.
func (p *process) count(line string) int {
	return len(slices.DeleteFunc(p.lines(), func(l string) bool { return l != line }))
}
