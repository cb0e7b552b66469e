package txntest

import (
	"fmt"
	"math"

	"github.com/twmb/franz-go/pkg/kerr"
)

// lastEpoch is the highest epoch that is issued to a producer.
const lastEpoch = math.MaxInt16 - 1

// SetEpoch advances a transactional ID to epoch, as if it had run that many
// transactions. The next InitProducerId returns the following epoch, or a new
// producer ID after epoch 32766. The current owner is fenced. An unused ID is
// created. SetEpoch returns an error if the ID is at a later epoch or has an
// open transaction.
func (c *Cluster) SetEpoch(transactionalID string, epoch int16) error {
	t, err := c.takeTxn(transactionalID)
	if err != nil {
		return err
	}
	defer t.release()
	if epoch < t.owner.epoch || epoch > lastEpoch || t.state == stateOngoing || t.preparing() {
		return fmt.Errorf("txntest: SetEpoch(%q, %d): requires an epoch from the current one (%d) to 32766 and no open transaction (state is %s)", transactionalID, epoch, t.owner.epoch, t.state)
	}
	for t.inKfake.id < 0 || t.inKfake.epoch < epoch {
		next, code := c.txns.initKfake(t, noIdentity)
		if code != 0 {
			return fmt.Errorf("txntest: SetEpoch(%q, %d): %w", transactionalID, epoch, kerr.ErrorForCode(code))
		}
		t.inKfake = next
	}
	t.owner, t.previous, t.last = t.inKfake, noIdentity, nil
	return nil
}
