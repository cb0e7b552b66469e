package transport

import (
	"fmt"
	"maps"
	"slices"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

// defaultProofs lists what brokers must advertise unless the user overrides it with
// netclient.DraftAPI.
var defaultProofs = map[string]wire.Proof{
	CapKeepPrepared:  wire.KeepPreparedProof,
	CapTxnHeartbeat:  wire.TxnHeartbeatProof,
	CapTxnShareAcks:  wire.TxnShareAcksProof,
	CapShareAcksHeld: wire.ShareAcksHeldProof,
}

// drafts holds a client's proofs, both user-supplied and default, and the API keys derived
// from them.
type drafts struct {
	proofs    map[string]wire.Proof // by capability
	keys      map[string]int16      // API key by the name of the draft request
	tableKeys map[int16]int16       // maps each API key in keys to the one that the retry table lists
}

func newDrafts(user map[string]wire.Proof) (drafts, error) {
	d := drafts{proofs: maps.Clone(defaultProofs), keys: make(map[string]int16), tableKeys: make(map[int16]int16)}
	for _, name := range slices.Sorted(maps.Keys(user)) {
		if err := checkProof(name, user[name]); err != nil {
			return drafts{}, err
		}
		d.proofs[name] = user[name]
	}
	for _, name := range slices.Sorted(maps.Keys(d.proofs)) {
		for _, request := range slices.Sorted(maps.Keys(d.proofs[name].Keys)) {
			key := d.proofs[name].Keys[request]
			if other, taken := d.tableKeys[key]; taken {
				return drafts{}, fmt.Errorf("draft of %s: key %d is assigned to both %s and %s", name, key, KeyName(other), request)
			}
			d.keys[request] = key
			d.tableKeys[key] = defaultProofs[name].Keys[request]
		}
	}
	return d, nil
}

// checkProof validates a proof against its capability.
func checkProof(name string, p wire.Proof) error {
	switch name {
	case CapTwoPhaseCommit, CapKeepPrepared, CapTxnHeartbeat, CapTxnShareAcks:
	case CapTransactionsV2, CapShareGroups:
		return fmt.Errorf("draft of %s: not a draft: the capability is already part of Kafka", name)
	default:
		return fmt.Errorf("draft of %q: no such capability", name)
	}
	defaultKeys := defaultProofs[name].Keys
	requests := slices.Sorted(maps.Keys(defaultKeys))
	switch {
	case p.Feature == "":
		return fmt.Errorf("draft of %s: Feature is empty; API keys alone do not prove support", name)
	case p.MinLevel < 1:
		return fmt.Errorf("draft of %s: MinLevel must be at least 1: every cluster has level %d of %s", name, p.MinLevel, p.Feature)
	case len(requests) > 0 && len(p.Keys) == 0:
		return fmt.Errorf("draft of %s: no key for any of its requests %v", name, requests)
	}
	for request, key := range p.Keys {
		defaultKey, known := defaultKeys[request]
		switch {
		case !known:
			return fmt.Errorf("draft of %s: unknown request %q; valid requests are %v", name, request, requests)
		case key < 0:
			return fmt.Errorf("draft of %s: key %d of %s is negative", name, key, request)
		case key != defaultKey && hasRows(key), key == keyJoinGroup, key == keySyncGroup:
			return fmt.Errorf("draft of %s: key %d of %s belongs to %s", name, key, request, KeyName(key))
		}
	}
	return nil
}

// DraftKey returns the key of a draft request, such as "TxnHeartbeat", or -1 if the user's
// proof names none.
func (c *Client) DraftKey(request string) int16 {
	if key, ok := c.drafts.keys[request]; ok {
		return key
	}
	return -1
}

// tableKey returns the key under which the retry table lists a request.
func (c *Client) tableKey(key int16) int16 {
	if k, ok := c.drafts.tableKeys[key]; ok {
		return k
	}
	return key
}

// keyName is like KeyName, but also recognizes user-assigned draft keys.
func (c *Client) keyName(key int16) string { return KeyName(c.tableKey(key)) }

func (c *Client) classify(key, code int16) Row { return rowFor(c.tableKey(key), code) }
