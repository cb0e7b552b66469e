package netclient

import (
	"errors"
	"fmt"
	"maps"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/kgocompat"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/kafka/wire"
)

// Opt is an option of this package. It is also a kgo.Opt, so that New accepts
// both kinds; kgo.NewClient ignores it. If an option is given more than once,
// the last one wins.
type Opt interface {
	kgo.Opt
	netclientOpt()
}

type opt struct {
	kgo.Opt // a no-op
	set     func(*config) error
}

func (opt) netclientOpt() {}

func newOpt(set func(*config) error) Opt { return opt{kgo.WithHooks(), set} }

// config holds the option values.
type config struct {
	kgo              []kgo.Opt
	hooks            []kgo.Hook // hooks that implement no kgo interface
	coordinatorLanes int
	produceLanes     int
	repair           transport.Repair
	drafts           map[string]wire.Proof
}

// add applies an option. who names the calling function in error messages.
func (cfg *config) add(who string, o kgo.Opt) error {
	switch o := o.(type) {
	case nil:
		return errors.New("nil given to " + who)
	case opt:
		return o.set(cfg)
	case kgo.ProducerOpt:
		name := kgocompat.OptionName(o)
		return errors.New(name + " given to " + who + ": " + placeOf(name))
	case kgo.GroupOpt:
		return errors.New(kgocompat.OptionName(o) + " given to " + who + ": group options belong to the kgo client that consumes in the group")
	case kgo.ConsumerOpt:
		return errors.New(kgocompat.OptionName(o) + " given to " + who + ": consumer options belong to the kgo client that consumes; shareconsumer.New has options of its own")
	}
	cfg.kgo = append(cfg.kgo, o)
	return nil
}

// CoordinatorLanes fixes how many connections to each coordinator the sessions
// share, at least 1. Each session then stays on one of them.
//
// A broker handles one request at a time per connection. By default, a netclient
// therefore opens another whenever all are busy, up to 64 per broker, and closes
// those that have been idle for 30 s. Set this only to limit connections.
func CoordinatorLanes(n int) Opt {
	return newOpt(func(cfg *config) error {
		cfg.coordinatorLanes = n
		return atLeastOne("CoordinatorLanes", n)
	})
}

// ProduceLanes fixes how many connections to each broker carry Produce requests,
// at least 1. Each session's producers then stay on one of them. By default the
// number follows the demand, as for [CoordinatorLanes].
func ProduceLanes(n int) Opt {
	return newOpt(func(cfg *config) error {
		cfg.produceLanes = n
		return atLeastOne("ProduceLanes", n)
	})
}

func atLeastOne(name string, n int) error {
	if n < 1 {
		return fmt.Errorf("netclient.%s(%d): at least 1 is needed", name, n)
	}
	return nil
}

// RepairLostMarkers turns the search for lost markers on or off. By default it runs
// only where a broker's release can lose them: once some broker runs Kafka 4.3 or
// later, and while one has never responded.
//
// Turn it on for a fork that has the bug (KAFKA-20734) under another release's
// version, and off for one that has the fix. With it off, a lost marker blocks
// read_committed consumers, and takes the outcome of its ID's next transaction.
func RepairLostMarkers(on bool) Opt {
	return newOpt(func(cfg *config) error {
		cfg.repair = transport.RepairNever
		if on {
			cfg.repair = transport.RepairAlways
		}
		return nil
	})
}

// WithHooks adds hooks, like kgo.WithHooks. It also accepts hooks that only
// implement interfaces of this module, which kgo rejects. A hook may implement
// any number of interfaces of kgo and of this module. One that implements none
// is logged at WARN. The package comment says which events they get.
func WithHooks(hooks ...kgo.Hook) Opt {
	return newOpt(func(cfg *config) error {
		for _, h := range hooks {
			if h == nil {
				return errors.New("netclient.WithHooks: the hook is nil")
			}
			if with := kgo.WithHooks(h); kgo.ValidateOpts(with) == nil {
				cfg.kgo = append(cfg.kgo, with)
			} else {
				cfg.hooks = append(cfg.hooks, h)
			}
		}
		return nil
	})
}

// DraftAPI configures how brokers advertise a capability whose protocol numbers
// Kafka has not yet assigned, and which API keys its requests use. Without it,
// KeepPrepared, TxnHeartbeat and TxnShareAcks are detected only on this
// module's embedded test cluster, never on a real broker.
//
// New rejects a capability that is unknown or not a draft, a proof without a
// feature, a request that is not part of the capability, and a key that belongs
// to another request.
func DraftAPI(k Capability, p Proof) Opt {
	proof := wire.Proof{Feature: p.Feature, MinLevel: p.MinLevel, Keys: maps.Clone(p.Keys)}
	return newOpt(func(cfg *config) error {
		cfg.drafts[string(k)] = proof
		return nil
	})
}

// Proof describes what every broker must advertise for a capability: a
// finalized feature and the API keys of its requests. Keys alone are not
// enough, because Kafka may assign the same numbers to other requests.
type Proof struct {
	// Feature is the name of the finalized feature.
	Feature string
	// MinLevel is the minimum feature level. It must be at least 1.
	MinLevel int16
	// Keys maps the names of requests to their API keys. TxnHeartbeat has
	// the request "TxnHeartbeat". TxnShareAcks has "TxnShareAcknowledge"
	// and "AddShareAcksToTxn", of which one is enough. The capabilities of
	// KIP-939 have none.
	Keys map[string]int16
}

// explainRejection adds a remedy to an error with which kgo has rejected options.
func explainRejection(err error) error {
	switch text := err.Error(); {
	case strings.Contains(text, "addr"):
		return fmt.Errorf("%w (give each seed a port, and pass IPv6 seeds as separate arguments)", err)
	case strings.Contains(text, "hook"):
		return fmt.Errorf("%w (use netclient.WithHooks for hooks that implement no kgo hook interface)", err)
	}
	return err
}

// placeOf describes where a kgo producer option belongs, for error messages.
func placeOf(name string) string {
	switch name {
	case "kgo.TransactionalID":
		return "the transactional ID belongs to a session: pass it to txnsession.New"
	case "kgo.TransactionTimeout":
		return "the timeout belongs to a session: pass txnsession.TransactionTimeout to txnsession.New"
	}
	return "producer options belong to producer.New"
}
