package replaytag_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/replaytag"
)

// 0xcbf43926 is the CRC-32 of "123456789".
const forBilling = "1:orders:cbf43926:billing:eu"

func order(tags ...string) *kgo.Record {
	r := &kgo.Record{Topic: "orders", Key: []byte("123"), Value: []byte("456789")}
	for _, tag := range tags {
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: "__ktxn.replay", Value: []byte(tag)})
	}
	return r
}

func TestVersion1(t *testing.T) {
	r := order(forBilling)
	require.Equal(t, r.Headers[0], replaytag.For(r, "billing:eu"))
	require.False(t, replaytag.IsForOther(r, "billing:eu"))
	require.True(t, replaytag.IsForOther(r, "billing"))
}

func TestTagThatDoesNotApplyIsIgnored(t *testing.T) {
	forwarded, derived := order(forBilling), order(forBilling)
	forwarded.Topic, derived.Value = "invoices", []byte("paid")
	for name, r := range map[string]*kgo.Record{
		"no tag":        order(),
		"empty":         order(""),
		"no group":      order("1:orders:cbf43926:"),
		"later version": order("2:orders:cbf43926:billing"),
		"superseded":    order(forBilling, "1:orders:cbf43926:shipping"),
		"forwarded":     forwarded,
		"derived":       derived,
	} {
		require.False(t, replaytag.IsForOther(r, "shipping"), name)
	}
}
