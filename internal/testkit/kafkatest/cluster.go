package kafkatest

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// ErrShared is returned by the methods that kill or stop nodes if other tests may be
// using the cluster.
var ErrShared = errors.New("kafkatest: other tests may use this cluster: take one by Own to kill or stop its nodes")

var errClosed = errors.New("kafkatest: the cluster is closed")

// Cluster is a running Kafka. All methods may be called from several goroutines.
type Cluster struct {
	spec   Spec
	seeds  []string
	sec    *security // nil without Spec.Secure
	shared bool

	// These are set only if this process runs the nodes.
	inst      *installation
	nodes     []*node
	zooKeeper *process // nil with KRaft
	dir       string
	owner     *os.File // a lock: while it is held, no other process removes dir

	closeOnce sync.Once
}

// bootTime bounds the start of the nodes, downloads aside.
const bootTime = 2 * time.Minute

// Start starts a cluster and returns when all nodes serve and there are coordinators
// for transactions, groups and share groups. The first start of a version downloads
// it. ctx bounds the start only. After an error no process is left. Without Java or
// Maven the error is a [*MissingError].
func Start(ctx context.Context, spec Spec) (*Cluster, error) {
	spec, err := spec.check()
	if err != nil {
		return nil, err
	}
	inst, err := install(ctx, spec.Version)
	if err != nil {
		return nil, err
	}
	return launch(ctx, inst, spec)
}

// launch starts the nodes of an installed release. If another process has taken one
// of the ports meanwhile, it tries again with others. jvm has more flags for the Java
// of each node.
func launch(ctx context.Context, inst *installation, spec Spec, jvm ...string) (*Cluster, error) {
	ctx, cancel := context.WithTimeout(ctx, bootTime)
	defer cancel()
	for try := 1; ; try++ {
		c, err := boot(ctx, inst, spec, jvm)
		if err == nil || try == 3 || ctx.Err() != nil || !strings.Contains(strings.ToLower(err.Error()), "address already in use") {
			return c, err
		}
	}
}

func boot(ctx context.Context, inst *installation, spec Spec, jvm []string) (_ *Cluster, err error) {
	c := &Cluster{spec: spec, inst: inst}
	if c.dir, c.owner, err = newDataDir(ctx); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			c.Close()
		}
	}()
	if spec.Secure {
		if c.sec, err = newSecurity(c.dir); err != nil {
			return nil, err
		}
	}
	ports, err := pickPorts(spec.Nodes, spec.Proxied)
	if err != nil {
		return nil, err
	}
	for id := 1; id <= spec.Nodes; id++ {
		n, err := newNode(inst, spec, id, ports, c.dir, c.sec, jvm)
		if err != nil {
			return nil, err
		}
		c.nodes = append(c.nodes, n)
		c.seeds = append(c.seeds, n.addr())
		if spec.Proxied {
			if err := n.startProxy(); err != nil {
				return nil, err
			}
		}
	}
	if spec.usesZooKeeper() {
		err = c.startZooKeeper(ctx, zooKeeperPort(ports))
	} else {
		err = c.format(ctx)
	}
	if err != nil {
		return nil, err
	}
	for _, n := range c.nodes {
		if err := n.start(inst.java); err != nil {
			return nil, err
		}
	}
	if err := c.awaitNodes(ctx, c.nodes); err != nil {
		return nil, err
	}
	if err := c.awaitCoordinators(ctx); err != nil {
		return nil, err
	}
	return c, nil
}

// format prepares the nodes' data directories.
func (c *Cluster) format(ctx context.Context) error {
	id := randomBytes(16)
	id[0] &= 0x3f // or it could begin with "-", like an option
	clusterID := base64.RawURLEncoding.EncodeToString(id)
	errs := make([]error, len(c.nodes))
	var wg sync.WaitGroup
	for i, n := range c.nodes {
		wg.Go(func() { errs[i] = n.format(ctx, c.inst, c.spec, clusterID, c.sec) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// Spec returns the cluster's specification, with defaults filled in.
func (c *Cluster) Spec() Spec { return c.spec }

// Seeds returns the addresses of the nodes, in the order of their IDs.
func (c *Cluster) Seeds() []string { return append([]string(nil), c.seeds...) }

// Opts returns the options of a client that connects as the super user: the
// addresses, and with [Spec.Secure] TLS and SASL.
func (c *Cluster) Opts() []kgo.Opt { return c.UserOpts(SuperUser) }

// UserOpts returns the options of a client that connects as a user whom
// [Cluster.AddUser] has added. Without [Spec.Secure] they are the same as Opts.
func (c *Cluster) UserOpts(user string) []kgo.Opt {
	opts := []kgo.Opt{kgo.SeedBrokers(c.seeds...)}
	if c.sec != nil {
		opts = append(opts, c.sec.opts(user)...)
	}
	return opts
}

// Close kills the nodes and removes their files. It does nothing to a shared cluster.
func (c *Cluster) Close() {
	if !c.shared {
		c.end()
	}
}

func (c *Cluster) end() {
	c.closeOnce.Do(func() {
		for _, n := range c.nodes {
			n.close()
		}
		if c.zooKeeper != nil {
			c.zooKeeper.kill()
		}
		if c.dir != "" {
			_ = os.RemoveAll(c.dir)
		}
		if c.owner != nil {
			_ = os.Remove(c.owner.Name())
			_ = c.owner.Close()
		}
	})
}

// newDataDir makes a directory for the nodes' files and locks it for as long as this
// process runs. It removes the directories of processes that were killed: nobody
// holds their locks.
func newDataDir(ctx context.Context) (string, *os.File, error) {
	cache, err := cacheDir()
	if err != nil {
		return "", nil, err
	}
	runDir := filepath.Join(cache, "run")
	if err := os.MkdirAll(runDir, 0o700); err != nil {
		return "", nil, err
	}
	// While this process makes its directory and has not locked it yet, no other one
	// may look for directories without a lock.
	making, err := lock(ctx, filepath.Join(cache, "run.lock"))
	if err != nil {
		return "", nil, err
	}
	defer making.Close()
	left, err := os.ReadDir(runDir)
	if err != nil {
		return "", nil, err
	}
	for _, entry := range left {
		dir := filepath.Join(runDir, strings.TrimSuffix(entry.Name(), ".lock"))
		if f, err := tryLock(dir + ".lock"); err == nil && f != nil {
			_ = os.RemoveAll(dir)
			_ = os.Remove(f.Name())
			_ = f.Close()
		}
	}
	dir, err := os.MkdirTemp(runDir, "")
	if err != nil {
		return "", nil, err
	}
	owner, err := tryLock(dir + ".lock")
	if err == nil && owner == nil {
		err = fmt.Errorf("kafkatest: %s.lock is held", dir)
	}
	if err != nil {
		_ = os.RemoveAll(dir)
		return "", nil, err
	}
	return dir, owner, nil
}

func randomBytes(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b) // never fails
	return b
}
