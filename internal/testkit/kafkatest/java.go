package kafkatest

import (
	"context"
	"embed"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ktxn/ktxn/internal/testkit/readback"
)

//go:embed java/pom.xml java/src
var javaProject embed.FS

// tmpFlag has Java unpack the libraries with which it compresses in a directory that is
// removed later. A Java that is killed does not remove them itself.
func tmpFlag(dir string) string { return "-Djava.io.tmpdir=" + dir }

// buildJava returns the directory of the built project. It is built again when one
// of its files has changed.
func buildJava(ctx context.Context) (string, error) {
	if _, err := findMaven(); err != nil {
		return "", err
	}
	project, err := fs.Sub(javaProject, "java")
	if err != nil {
		return "", err
	}
	var contents [][]byte
	err = fs.WalkDir(project, ".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		b, err := fs.ReadFile(project, path)
		contents = append(contents, []byte(path), b)
		return err
	})
	if err != nil {
		return "", err
	}
	return cached(ctx, "java-"+digest(contents...), func(dir string) error {
		if err := os.CopyFS(dir, project); err != nil {
			return err
		}
		return maven(ctx, dir, "compile", "dependency:copy-dependencies", "-DoutputDirectory="+filepath.Join(dir, "libs"))
	})
}

// OpenTxn identifies a transaction that a producer has left open.
type OpenTxn struct {
	TransactionalID string
	ProducerID      int64
	Epoch           int16
}

// JavaOpenTxn has Java's producer begin a transaction and write n records ("java-0",
// "java-1", ...). The producer's process then ends without a commit or an abort.
func JavaOpenTxn(ctx context.Context, c *Cluster, transactionalID, topic string, n int) (OpenTxn, error) {
	out, err := c.runJava(ctx, "kafkatest.OpenTxn", transactionalID, topic, strconv.Itoa(n))
	if err != nil {
		return OpenTxn{}, err
	}
	var txn OpenTxn
	if _, err := fmt.Sscanf(string(out), "%s %d %d", &txn.TransactionalID, &txn.ProducerID, &txn.Epoch); err != nil {
		return OpenTxn{}, fmt.Errorf("kafkatest: OpenTxn printed %q: %w", out, err)
	}
	return txn, nil
}

// FlinkCommit commits an open transaction with the class that Flink's committer uses.
func FlinkCommit(ctx context.Context, c *Cluster, txn OpenTxn) error {
	_, err := c.runJava(ctx, "kafkatest.FlinkCommit", txn.TransactionalID,
		strconv.FormatInt(txn.ProducerID, 10), strconv.Itoa(int(txn.Epoch)))
	return err
}

// consoleWait is how long the console consumer waits for one more record until it ends.
// It cannot tell the end of a topic in another way.
const consoleWait = 5 * time.Second

// patientWait is its wait in a second run, if records are missing after the first one:
// on a busy machine it may take longer than consoleWait until the first record comes.
const patientWait = 30 * time.Second

// ConsoleConsume returns the lines that Kafka's console consumer prints for a topic,
// read_committed and from the beginning. Those of one partition are in order. It takes
// some seconds.
func ConsoleConsume(ctx context.Context, c *Cluster, topic string) ([]string, error) {
	want, err := readback.Committed(ctx, c.Opts(), topic)
	if err != nil {
		return nil, err
	}
	return c.console(ctx, topic, len(want), consoleWait, patientWait)
}

// console runs the console consumer with one wait after the other until it
// prints as many lines as are wanted.
func (c *Cluster) console(ctx context.Context, topic string, want int, waits ...time.Duration) (got []string, err error) {
	for _, wait := range waits {
		if got, err = c.consoleOnce(ctx, topic, wait); err != nil || len(got) >= want {
			break
		}
	}
	return got, err
}

func (c *Cluster) consoleOnce(ctx context.Context, topic string, wait time.Duration) ([]string, error) {
	inst, err := install(ctx, c.spec.Version)
	if err != nil {
		return nil, err
	}
	file, remove, err := c.javaClientFile()
	if err != nil {
		return nil, err
	}
	defer remove()
	args := []string{
		"--bootstrap-server", strings.Join(c.seeds, ","), "--topic", topic, "--from-beginning",
		"--isolation-level", "read_committed", "--timeout-ms", strconv.FormatInt(wait.Milliseconds(), 10),
	}
	if c.sec != nil {
		flag := "--consumer.config"
		if c.spec.atLeast(4, 2) {
			flag = "--command-config"
		}
		args = append(args, flag, file)
	}
	class := "kafka.tools.ConsoleConsumer"
	if c.spec.atLeast(3, 8) {
		class = "org.apache.kafka.tools.consumer.ConsoleConsumer"
	}
	// Its log has an error when the timeout ends it. That is how it is meant to end.
	command := inst.command(class, args...)
	out, err := run(ctx, "", inst.java, append([]string{tmpFlag(filepath.Dir(file))}, command...)...)
	return lines(out), err
}

// lines splits what a program printed.
func lines(out []byte) []string {
	if len(out) == 0 {
		return nil
	}
	return strings.Split(strings.TrimSuffix(string(out), "\n"), "\n")
}

// runJava runs a program of the Java project with the cluster's addresses as its first
// argument, and returns what it printed.
func (c *Cluster) runJava(ctx context.Context, class string, args ...string) ([]byte, error) {
	java, _, err := findJava(ctx)
	if err != nil {
		return nil, err
	}
	dir, err := buildJava(ctx)
	if err != nil {
		return nil, err
	}
	libs, err := classpath(filepath.Join(dir, "libs"))
	if err != nil {
		return nil, err
	}
	file, remove, err := c.javaClientFile()
	if err != nil {
		return nil, err
	}
	defer remove()
	command := append(slices.Clone(fastJVM), "-Dkafkatest.client="+file, tmpFlag(filepath.Dir(file)), "-Xmx256m",
		"-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
		"-cp", filepath.Join(dir, "target", "classes")+string(os.PathListSeparator)+libs, class, strings.Join(c.seeds, ","))
	return run(ctx, "", java, append(command, args...)...)
}

// JavaProperties returns the properties of a Java client that connects as user: the
// addresses, and with [Spec.Secure] TLS and SASL.
func (c *Cluster) JavaProperties(user string) string {
	var p properties
	p.set("bootstrap.servers", strings.Join(c.seeds, ","))
	if c.sec != nil {
		c.sec.javaProperties(&p, user)
	}
	return p.String()
}

// javaClientFile writes the super user's properties to a file in a directory of its own,
// which remove removes. If this process runs nodes, the directory is among their files,
// so that it is removed later even if this process is killed.
func (c *Cluster) javaClientFile() (name string, remove func(), err error) {
	dir, err := os.MkdirTemp(c.dir, "kafkatest-")
	if err != nil {
		return "", nil, err
	}
	name = filepath.Join(dir, "client.properties")
	if err := os.WriteFile(name, []byte(c.JavaProperties(SuperUser)), 0o600); err != nil {
		_ = os.RemoveAll(dir)
		return "", nil, err
	}
	return name, func() { _ = os.RemoveAll(dir) }, nil
}
