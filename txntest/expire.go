package txntest

import (
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// forgetIfExpired resets t if kfake has expired its transactional ID. As in Kafka, the next
// InitProducerId then accepts any identity and assigns a new producer ID. t is held.
//
// It does not query kfake if t has no producer ID yet, or has a transaction that is open or ending.
// Nor does it if t is outdated, which means that t is the copy in a frozen node's snapshot.
func (co *coordinator) forgetIfExpired(t *transaction) error {
	_, canDescribe := co.c.kfakeKeys[int16(kmsg.DescribeTransactions)]
	if !canDescribe || t.owner.id < 0 || t.outdated || t.state == stateOngoing || t.preparing() {
		return nil
	}
	req := kmsg.NewPtrDescribeTransactionsRequest()
	req.TransactionalIDs = []string{t.id}
	resp, err := co.adminAt(t).call(req)
	if err != nil || resp.(*kmsg.DescribeTransactionsResponse).TransactionStates[0].ErrorCode != kerr.TransactionalIDNotFound.Code {
		return err
	}
	if err := co.c.retireProducerID(t.inKfake.id); err != nil {
		return err
	}
	t.owner, t.inKfake, t.previous = noIdentity, noIdentity, noIdentity
	return nil
}

// scratchTopic exists only while retireProducerID runs.
const scratchTopic = "txntest.layer"

// retireProducerID keeps kfake from assigning a producer ID again. kfake derives the producer ID
// from the transactional ID unless that one is in use, and an idempotent batch puts it in use.
func (c *Cluster) retireProducerID(id int64) error {
	defer c.holdTopics()()
	create := kmsg.NewPtrCreateTopicsRequest()
	create.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: scratchTopic, NumPartitions: 1, ReplicationFactor: 1}}
	if err := c.callController(create); err != nil {
		return err
	}
	produceErr := c.produceDummy(tp{scratchTopic, 0}, kmsg.RecordBatch{ProducerID: id})
	remove := kmsg.NewPtrDeleteTopicsRequest()
	remove.TopicNames = []string{scratchTopic}
	return errors.Join(produceErr, c.callController(remove))
}

// callController sends req to each node in turn, until one responds as the controller. It ignores
// any other error code in that response.
func (c *Cluster) callController(req kmsg.Request) error {
	for _, n := range c.nodes {
		if resp, err := n.admin.call(req); err != nil || !misdirected(resp) {
			return err
		}
	}
	return kerr.NotController
}
