package fromsarama

import (
	"errors"
	"testing"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
)

// docs/migrating.md requires a Config.Version of at least V2_5_0_0.
func TestGroupMetadataFencesAFormerMemberOnlyFromVersion25(t *testing.T) {
	d := newDeployment(t)
	former, stop := d.startSarama(nil)
	stop()
	for version, want := range map[sarama.KafkaVersion]error{sarama.V2_4_0_0: nil, sarama.V2_5_0_0: sarama.ErrUnknownMemberId} {
		cfg := sarama.NewConfig()
		cfg.Version, cfg.Net.MaxOpenRequests = version, 1
		cfg.Producer.Idempotent, cfg.Producer.Return.Successes = true, true
		cfg.Producer.RequiredAcks = sarama.WaitForAll
		cfg.Producer.Transaction.ID = "former-" + version.String()
		p, err := sarama.NewSyncProducer(d.ListenAddrs(), cfg)
		require.NoError(t, err)
		require.NoError(t, p.BeginTxn())
		_, _, err = p.SendMessage(&sarama.ProducerMessage{Topic: "bills"})
		require.NoError(t, err)
		require.NoError(t, p.AddMessageToTxnWithGroupMetadata(&sarama.ConsumerMessage{Topic: "orders"}, former.committedAs.Load(), nil))
		err = p.CommitTxn()
		require.ErrorIs(t, err, want, version.String())
		if err != nil {
			require.NoError(t, p.AbortTxn())
		}
		require.NoError(t, p.Close())
	}
}

// docs/migrating.md requires sarama's auto-commit to be disabled.
func TestAutoCommitMovesTheGroupOutsideATransaction(t *testing.T) {
	for _, isEnabled := range []bool{false, true} {
		d := newDeployment(t)
		admin := kadm.NewClient(d.Client())
		var start kadm.Offsets
		start.AddOffset("orders", 0, 0, -1)
		require.NoError(t, admin.CommitAllOffsets(t.Context(), "billing", start))

		cfg := sarama.NewConfig()
		cfg.Consumer.Offsets.AutoCommit.Enable = isEnabled
		client, err := sarama.NewClient(d.ListenAddrs(), cfg)
		require.NoError(t, err)
		offsets, err := sarama.NewOffsetManagerFromClient("billing", client)
		require.NoError(t, err)
		partition, err := offsets.ManagePartition("orders", 0)
		require.NoError(t, err)
		partition.MarkOffset(1, "") // as MarkMessage does
		require.NoError(t, errors.Join(offsets.Close(), client.Close()))

		committed, err := admin.FetchOffsets(t.Context(), "billing")
		require.NoError(t, err)
		require.Equal(t, isEnabled, committed["orders"][0].At == 1)
	}
}
