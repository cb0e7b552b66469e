package kafkatest_test

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

func TestNodesDieWithTheirOwner(t *testing.T) {
	t.Parallel()
	kafkatest.Require(t)
	cmd := exec.CommandContext(bounded(t), os.Args[0])
	cmd.Env = append(os.Environ(), ownerEnv+"=1")
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	var pid int
	var dir, said string
	for lines := bufio.NewScanner(out); pid == 0 && lines.Scan(); {
		said += lines.Text() + "\n"
		_, _ = fmt.Sscanf(lines.Text(), "owner %d %s", &pid, &dir)
	}
	require.NotZero(t, pid, said)
	require.DirExists(t, dir)
	require.NoError(t, cmd.Process.Kill())
	require.Error(t, cmd.Wait())

	require.Eventually(t, func() bool {
		args, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)) // empty for what waits to be reaped
		return len(args) == 0
	}, 30*time.Second, 10*time.Millisecond, "the node outlives its owner")

	// The next owner clears the files away.
	mine, lock, err := kafkatest.NewDataDir(t.Context())
	require.NoError(t, err)
	require.NoDirExists(t, dir)
	require.NoError(t, os.Remove(lock.Name()))
	require.NoError(t, os.Remove(mine))
	require.NoError(t, lock.Close())
}

// A node unpacks libraries to compress with, and is killed in the end: they lie
// where they go with its other files.
func TestNodesLeaveNoLibrariesBehind(t *testing.T) {
	t.Parallel()
	c := kafkatest.Own(t, kafkatest.Latest())
	topic := kafkatest.Topic(t, c, 1)
	cl := client(t, c.Opts(), kgo.ProducerBatchCompression(kgo.SnappyCompression()))
	produce(t, cl, topic, strings.Repeat("x", 1000))

	maps, err := os.ReadFile(fmt.Sprintf("/proc/%d/maps", c.Pid(1)))
	require.NoError(t, err)
	var libraries int
	for line := range strings.Lines(string(maps)) {
		if strings.Contains(line, "snappyjava") {
			libraries++
			require.Contains(t, line, c.Dir())
		}
	}
	require.NotZero(t, libraries, "the node has no library that could be left behind")
}
