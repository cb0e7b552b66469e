package txntest

import (
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"strconv"

	"github.com/twmb/franz-go/pkg/kfake"
)

// Opt is an option for [NewCluster] and [Start]. If one is given more than
// once, the last one wins, unless its comment says otherwise.
type Opt interface{ txntestOpt() }

type opt func(*config) error

func (opt) txntestOpt() {}

// config holds the values of the options.
type config struct {
	brokers    int // 0: kfake's default
	kfake      []kfake.Opt
	txnVersion int16 // -1: kfake's default
	kip939     bool
	kip1309    bool
	kip1289    bool
	locks      LockMode
	oldNodes   map[int32]bool
	inMemory   bool
	tls        *tls.Config
	superuser  *credentials

	abortWithoutBump bool
}

type credentials struct{ method, user, pass string }

func newConfig(opts []Opt) (config, error) {
	cfg := config{txnVersion: -1, oldNodes: make(map[int32]bool)}
	for _, o := range opts {
		o, ok := o.(opt)
		if !ok {
			return config{}, errors.New("txntest: an option is nil")
		}
		if err := o(&cfg); err != nil {
			return config{}, fmt.Errorf("txntest: %w", err)
		}
	}
	if cfg.abortWithoutBump {
		if cfg.txnVersion == 2 {
			return config{}, errors.New("txntest: AbortWithoutEpochBump cannot be combined with TransactionVersion(2)")
		}
		cfg.txnVersion = max(cfg.txnVersion, 0)
	}
	return cfg, nil
}

// kfakeOpts returns the options for kfake, without its listener.
func (cfg *config) kfakeOpts(admin credentials) []kfake.Opt {
	configs := make(map[string]string)
	for name, mine := range ownConfigs {
		configs[name] = strconv.FormatInt(mine.kfake, 10)
	}
	opts := []kfake.Opt{
		kfake.ClusterID(rand.Text()), // clients use it to distinguish clusters
		kfake.BrokerConfigs(configs),
		kfake.Superuser(admin.method, admin.user, admin.pass),
	}
	opts = append(opts, cfg.kfake...)
	if cfg.brokers > 0 {
		opts = append(opts, kfake.NumBrokers(cfg.brokers))
	}
	if cfg.superuser != nil {
		opts = append(opts, kfake.EnableSASL(),
			kfake.Superuser(cfg.superuser.method, cfg.superuser.user, cfg.superuser.pass))
	}
	return opts
}

// NumBrokers sets the number of nodes. Their IDs start at 0. The default is
// kfake's, 3.
func NumBrokers(n int) Opt {
	return opt(func(cfg *config) error {
		if n < 1 {
			return fmt.Errorf("NumBrokers(%d): must be at least 1", n)
		}
		cfg.brokers = n
		return nil
	})
}

// SeedTopics creates topics with this many partitions each. It may be given
// more than once.
func SeedTopics(partitions int32, topics ...string) Opt {
	return KfakeOpts(kfake.SeedTopics(partitions, topics...))
}

// TransactionVersion sets the finalized level of transaction.version. The
// default is transaction version 2 (TV2); this module's clients treat 0 and 1
// alike. At level 0, the cluster rejects a TV2 request with
// UNSUPPORTED_VERSION, as Kafka does. Every later request for that
// transactional ID then fails with CONCURRENT_TRANSACTIONS until its
// coordinator is restarted.
func TransactionVersion(v int16) Opt {
	return opt(func(cfg *config) error {
		if v < 0 || v > 2 {
			return fmt.Errorf("TransactionVersion(%d): must be 0, 1 or 2", v)
		}
		cfg.txnVersion = v
		return nil
	})
}

// AbortWithoutEpochBump makes an InitProducerId that finds a transaction open
// abort it at the same epoch, as Redpanda does. Only the retry bumps the epoch,
// so a takeover bumps it once, where Kafka bumps it twice. The transaction
// version defaults to 0, and cannot be 2. Like Redpanda, the cluster does not
// advertise WriteTxnMarkers.
func AbortWithoutEpochBump() Opt {
	return opt(func(cfg *config) error { cfg.abortWithoutBump = true; return nil })
}

// KIP939 adds two-phase commit: InitProducerId v6 with Enable2Pc and
// KeepPreparedTxn, which txnsession's TwoPhaseCommit and InitializeKeepPrepared
// need. Without it, Enable2Pc is rejected, as by a broker with
// transaction.two.phase.commit.enable=false.
func KIP939() Opt {
	return opt(func(cfg *config) error { cfg.kip939 = true; return nil })
}

// KIP1309 adds transaction sessions: InitProducerId v7 with a session timeout,
// and TxnHeartbeat.
func KIP1309() Opt {
	return opt(func(cfg *config) error { cfg.kip1309 = true; return nil })
}

// LockMode controls what happens to a pending transactional acknowledgement when
// the acquisition lock of its record expires.
type LockMode uint8

const (
	// LocksExpire follows KIP-1289 v1: the record is released to the group and may
	// be redelivered even if the transaction commits.
	LocksExpire LockMode = iota
	// LocksHeld keeps the record locked until the transaction ends, regardless of
	// the member, its connection and the lock timeout. The lock survives a leader
	// move, but not a node crash. Brokers advertise this mode, and a share
	// consumer then commits even if the lock has expired.
	LocksHeld
)

// KIP1289 adds transactional share acknowledgements: TxnShareAcknowledge, and
// AddShareAcksToTxn for the variant of KIP-1310. A share consumer then needs no
// claim log. Always test with [LocksExpire]: it is what the KIP proposes, and is
// harder to handle than [LocksHeld].
func KIP1289(m LockMode) Opt {
	return opt(func(cfg *config) error {
		if m > LocksHeld {
			return fmt.Errorf("KIP1289(%d): unknown lock mode", m)
		}
		cfg.kip1289, cfg.locks = true, m
		return nil
	})
}

// OldNode disables all the KIPs on one node, regardless of what the other nodes
// support, as during an upgrade. It may be given more than once.
func OldNode(node int32) Opt {
	return opt(func(cfg *config) error { cfg.oldNodes[node] = true; return nil })
}

// KfakeOpts passes options to kfake. It may be given more than once.
// kfake.ListenFn is overridden. Instead of kfake.TLS use [TLS], and for SASL
// use [Superuser], so that Opts includes them.
func KfakeOpts(opts ...kfake.Opt) Opt {
	return opt(func(cfg *config) error {
		for _, o := range opts {
			if o == nil {
				return errors.New("KfakeOpts: an option is nil")
			}
		}
		cfg.kfake = append(cfg.kfake, opts...)
		return nil
	})
}

// TLS enables TLS on the listeners. Clients that use [Cluster.Opts] trust the
// certificates in c.
func TLS(c *tls.Config) Opt {
	return opt(func(cfg *config) error {
		if c == nil {
			return errors.New("TLS: the config is nil")
		}
		cfg.tls = c.Clone()
		return nil
	})
}

// Superuser requires SASL and adds a user that bypasses ACLs. The method is
// PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512. Clients that use [Cluster.Opts]
// authenticate as that user. Add more users with KfakeOpts(kfake.User(...)).
func Superuser(method, user, pass string) Opt {
	return opt(func(cfg *config) error {
		if _, err := mechanism(credentials{method, user, pass}); err != nil {
			return fmt.Errorf("Superuser: %w", err)
		}
		cfg.superuser = &credentials{method, user, pass}
		return nil
	})
}

// InMemory makes the cluster reachable only over in-process pipes, through the
// dialer in [Cluster.Opts]. Use it with testing/synctest, where a goroutine
// waiting on a network connection never counts as durably blocked.
func InMemory() Opt {
	return opt(func(cfg *config) error { cfg.inMemory = true; return nil })
}
