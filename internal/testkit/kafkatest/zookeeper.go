package kafkatest

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
)

// usesZooKeeper reports whether the release predates 3.3, in which KRaft became ready for production.
func (s Spec) usesZooKeeper() bool { return !s.atLeast(3, 3) }

// zooKeeperPort returns the port of the cluster's one ZooKeeper, which replaces the controllers.
func zooKeeperPort(ports []nodePorts) int { return ports[0].controller }

// startZooKeeper returns when ZooKeeper accepts connections. It runs until the cluster is closed.
func (c *Cluster) startZooKeeper(ctx context.Context, port int) error {
	var p properties
	p.set("dataDir", filepath.Join(c.dir, "zookeeper"))
	p.set("clientPortAddress", "127.0.0.1")
	p.set("clientPort", strconv.Itoa(port))
	p.set("admin.enableServer", false)
	p.set("tickTime", 500) // sessions expire at a tick, and last at least two
	p.set("maxSessionTimeout", 60000)
	p.set("forceSync", "no")
	config := filepath.Join(c.dir, "zookeeper.properties")
	if err := os.WriteFile(config, []byte(p.String()), 0o600); err != nil {
		return err
	}
	log, err := os.Create(filepath.Join(c.dir, "zookeeper.log"))
	if err != nil {
		return err
	}
	defer log.Close() // the child has the file open too
	flags := []string{"-Xmx256m", tmpFlag(c.dir)}
	cmd := exec.Command(c.inst.java, append(flags, c.inst.command("org.apache.zookeeper.server.ZooKeeperServerMain", config)...)...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = c.dir, log, log
	if c.zooKeeper, err = start(cmd); err != nil {
		return fmt.Errorf("kafkatest: ZooKeeper: %w", err)
	}
	var died error
	err = poll(ctx, "ZooKeeper listens", func(ctx context.Context) error {
		select {
		case <-c.zooKeeper.exited:
			said, _ := os.ReadFile(log.Name())
			died = fmt.Errorf("kafkatest: ZooKeeper: %w\n%s", errEnded, tail(string(said), 30))
			return nil
		default:
		}
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", loopback(port))
		if err != nil {
			return err
		}
		return conn.Close()
	})
	if died != nil {
		return died
	}
	return err
}

// zooKeeper adds the settings of a broker that registers in ZooKeeper.
func (p *properties) zooKeeper(id, port int) {
	p.set("broker.id", id)
	p.set("zookeeper.connect", loopback(port))
	// A killed broker leads its partitions until its session has expired.
	p.set("zookeeper.session.timeout.ms", 6000)
	p.set("zookeeper.connection.timeout.ms", 60000)
}
