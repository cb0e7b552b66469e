package txntest_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"math/big"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txntest"
)

// userOpts are Opts of another user.
func userOpts(c *txntest.Cluster, m sasl.Mechanism) []kgo.Opt {
	return []kgo.Opt{kgo.SeedBrokers(c.ListenAddrs()...), kgo.SASL(m)}
}

func certificate(t *testing.T) *tls.Config {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "txntest"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, IsCA: true, BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	require.NoError(t, err)
	return &tls.Config{MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}
}

// TLS and SASL: clients by Opts get in, others do not, and faults still see
// requests.
func TestTLSAndSASL(t *testing.T) {
	t.Parallel()
	for _, method := range []string{"PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"} {
		t.Run(method, func(t *testing.T) {
			c := txntest.NewCluster(t, txntest.SeedTopics(1, "t"), txntest.KIP1309(), txntest.TLS(certificate(t)),
				txntest.Superuser(method, "admin", "secret"), txntest.KfakeOpts(kfake.EnableACLs()))
			cl := kgoClient(t, c, kgo.TransactionalID("id"), kgo.DefaultProduceTopic("t"))
			inj := c.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: -1, Action: txntest.Answer, Code: kerr.CoordinatorLoadInProgress.Code})
			require.NoError(t, cl.BeginTransaction())
			require.NoError(t, cl.ProduceSync(ctxOf(t), kgo.StringRecord("x")).FirstErr())
			require.NoError(t, cl.EndTransaction(ctxOf(t), kgo.TryCommit))
			require.Equal(t, 1, inj.Hits())
			require.Equal(t, []string{"x"}, committed(t, c))

			nc, err := c.NewClient()
			require.NoError(t, err)
			defer nc.Close()
			ok, err := nc.Supports(ctxOf(t), netclient.TxnHeartbeat)
			require.NoError(t, err)
			require.True(t, ok)

			bare, err := kgo.NewClient(kgo.SeedBrokers(c.ListenAddrs()...))
			require.NoError(t, err)
			defer bare.Close()
			err = bare.Ping(ctxOf(t))
			require.Error(t, err)
			require.NotErrorIs(t, err, context.DeadlineExceeded, "the broker closes the connection")

			// Another node's coordinators, with the client's ACLs.
			require.NoError(t, c.MoveCoordinator("id", (coordinatorOf(t, c, "id")+1)%3))
			require.NoError(t, cl.BeginTransaction())
			require.NoError(t, cl.ProduceSync(ctxOf(t), kgo.StringRecord("y")).FirstErr())
			require.NoError(t, cl.EndTransaction(ctxOf(t), kgo.TryCommit))
			require.Equal(t, []string{"x", "y"}, committed(t, c))
		})
	}
}

// Failed authentication gets an error response, as in Kafka; kfake only closes
// the connection.
func TestWrongPassword(t *testing.T) {
	t.Parallel()
	for _, as := range []func(user, pass string) sasl.Mechanism{
		func(user, pass string) sasl.Mechanism { return plain.Auth{User: user, Pass: pass}.AsMechanism() },
		func(user, pass string) sasl.Mechanism { return scram.Auth{User: user, Pass: pass}.AsSha256Mechanism() },
	} {
		c := oneNode(t, txntest.Superuser("PLAIN", "admin", "secret"), txntest.KfakeOpts(kfake.User("SCRAM-SHA-256", "u", "p")))
		for _, user := range []string{"admin", "u", "nobody"} {
			cl, err := kgo.NewClient(userOpts(c, as(user, "wrong"))...)
			require.NoError(t, err)
			defer cl.Close()
			require.ErrorIs(t, cl.Ping(ctxOf(t)), kerr.SaslAuthenticationFailed, user)
		}
	}
}

func TestKfakeTLSIsRejected(t *testing.T) {
	t.Parallel()
	_, err := txntest.Start(txntest.KfakeOpts(kfake.TLS(certificate(t))))
	require.ErrorContains(t, err, "use TLS")
}

// Two-phase commit needs TWO_PHASE_COMMIT on top of WRITE, and can be
// granted while the cluster runs.
func TestTwoPhaseCommitNeedsItsACL(t *testing.T) {
	t.Parallel()
	user := func(acls ...kfake.ACL) txntest.Opt {
		return txntest.KfakeOpts(kfake.EnableACLs(), kfake.User("SCRAM-SHA-256", "u", "p", acls...))
	}
	acl := func(op kmsg.ACLOperation, allow bool) kfake.ACL {
		return kfake.ACL{Resource: kmsg.ACLResourceTypeTransactionalId, Name: "id", Pattern: kmsg.ACLResourcePatternTypeLiteral, Operation: op, Allow: allow}
	}
	as := func(c *txntest.Cluster) *raw {
		return rawOn(t, userOpts(c, scram.Auth{User: "u", Pass: "p"}.AsSha256Mechanism()), 0, "id", "t")
	}
	const write, all, twoPC, deny = kmsg.ACLOperationWrite, kmsg.ACLOperationAll, kmsg.ACLOperation(15), false
	for _, tt := range []struct {
		name        string
		acls        []kfake.ACL
		plain, with int16
	}{
		{"nothing", nil, kerr.TransactionalIDAuthorizationFailed.Code, kerr.TransactionalIDAuthorizationFailed.Code},
		{"WRITE", []kfake.ACL{acl(write, true)}, 0, kerr.TransactionalIDAuthorizationFailed.Code},
		{"both", []kfake.ACL{acl(write, true), acl(twoPC, true)}, 0, 0},
		{"ALL", []kfake.ACL{acl(all, true)}, 0, 0},
		{"denied", []kfake.ACL{acl(all, true), acl(twoPC, deny)}, 0, kerr.TransactionalIDAuthorizationFailed.Code},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := oneNode(t, txntest.KIP939(), txntest.KIP1309(), txntest.Superuser("PLAIN", "admin", "secret"), user(tt.acls...))
			r := as(c)
			require.Equal(t, tt.plain, r.tryInit().ErrorCode)
			r.edit = twoPhase
			require.Equal(t, tt.with, r.tryInit().ErrorCode)
			code := r.heartbeat(owner{1, 1})
			require.Equal(t, tt.plain == kerr.TransactionalIDAuthorizationFailed.Code, code == kerr.TransactionalIDAuthorizationFailed.Code, "a heartbeat needs WRITE")

			admin := newRaw(t, c, "id")
			admin.edit = twoPhase
			require.Zero(t, admin.tryInit().ErrorCode, "the superuser")
		})
	}

	c := oneNode(t, txntest.KIP939(), txntest.Superuser("PLAIN", "admin", "secret"), user(acl(write, true)))
	r := as(c)
	r.edit = twoPhase
	require.Equal(t, kerr.TransactionalIDAuthorizationFailed.Code, r.tryInit().ErrorCode)
	admin := newRaw(t, c, "id")
	create := kmsg.NewPtrCreateACLsRequest()
	creation := kmsg.NewCreateACLsRequestCreation()
	creation.ResourceType, creation.ResourceName = kmsg.ACLResourceTypeTransactionalId, "i"
	creation.ResourcePatternType = kmsg.ACLResourcePatternTypePrefixed
	creation.Principal, creation.Host, creation.Operation, creation.PermissionType = "User:u", "*", twoPC, kmsg.ACLPermissionTypeAllow
	create.Creations = append(create.Creations, creation)
	require.Zero(t, admin.call(create).(*kmsg.CreateACLsResponse).Results[0].ErrorCode)
	require.Zero(t, r.tryInit().ErrorCode, "granted meanwhile")

	desc := kmsg.NewPtrDescribeACLsRequest()
	desc.ResourceType, desc.ResourcePatternType = kmsg.ACLResourceTypeTransactionalId, kmsg.ACLResourcePatternTypeAny
	desc.Operation, desc.PermissionType = twoPC, kmsg.ACLPermissionTypeAny
	found := admin.call(desc).(*kmsg.DescribeACLsResponse).Resources
	require.Len(t, found, 1)
	require.Equal(t, twoPC, found[0].ACLs[0].Operation)

	del := kmsg.NewPtrDeleteACLsRequest()
	filter := kmsg.NewDeleteACLsRequestFilter()
	filter.ResourceType, filter.ResourcePatternType = kmsg.ACLResourceTypeTransactionalId, kmsg.ACLResourcePatternTypeAny
	filter.Operation, filter.PermissionType = twoPC, kmsg.ACLPermissionTypeAny
	del.Filters = append(del.Filters, filter)
	require.Len(t, admin.call(del).(*kmsg.DeleteACLsResponse).Results[0].MatchingACLs, 1)
	require.Equal(t, kerr.TransactionalIDAuthorizationFailed.Code, r.tryInit().ErrorCode, "taken away")
}

// Requests that the proxy handles are authorized as in kfake: the ACL on the
// transactional ID is checked first.
func TestTransactionalIDACLs(t *testing.T) {
	t.Parallel()
	c := oneNode(t, txntest.KIP1309(), txntest.Superuser("PLAIN", "admin", "secret"),
		txntest.KfakeOpts(kfake.EnableACLs(), kfake.User("PLAIN", "u", "p")))
	admin := newRaw(t, c, "id")
	o := admin.init()
	admin.work(o, 0, "x", 5)
	r := rawOn(t, userOpts(c, plain.Auth{User: "u", Pass: "p"}.AsMechanism()), 0, "id", "t")
	for _, who := range []owner{o, {o.id + 1, 0}, {-1, -1}} {
		code, _ := r.endTxn(who, true, 5)
		require.Equal(t, kerr.TransactionalIDAuthorizationFailed.Code, code)
		require.Equal(t, kerr.TransactionalIDAuthorizationFailed.Code, r.heartbeat(who))
		require.Equal(t, kerr.TransactionalIDAuthorizationFailed.Code, r.add(who))
	}
	require.Equal(t, kerr.TransactionalIDAuthorizationFailed.Code, r.tryInit().ErrorCode)
	require.Equal(t, kerr.TransactionalIDAuthorizationFailed.Code, r.describe().ErrorCode)
	require.Equal(t, kerr.TopicAuthorizationFailed.Code, r.produce(o, 1, "y", 12))
	require.Equal(t, "Ongoing", admin.describe().State)

	_, err := rawOn(t, userOpts(c, plain.Auth{User: "u", Pass: "wrong"}.AsMechanism()), 0, "id", "t").try(kmsg.NewPtrMetadataRequest())
	require.Error(t, err)

	// An unauthenticated client gets no response.
	conn := dialNode(t, c, 0)
	heartbeat := wire.NewTxnHeartbeatRequest()
	heartbeat.TransactionalID = "id"
	conn.send(1, heartbeat)
	conn.closed("not authenticated")
}

// The client's own ACLs still apply after the coordinator moves.
func TestACLsAtAMovedCoordinator(t *testing.T) {
	t.Parallel()
	for method, login := range map[string]sasl.Mechanism{
		"PLAIN":         plain.Auth{User: "u", Pass: "p"}.AsMechanism(),
		"SCRAM-SHA-256": scram.Auth{User: "u", Pass: "p"}.AsSha256Mechanism(),
	} {
		c := txntest.NewCluster(t, txntest.SeedTopics(1, "t"), txntest.Superuser("PLAIN", "admin", "secret"),
			txntest.KfakeOpts(kfake.EnableACLs(), kfake.User(method, "u", "p", kfake.ACL{
				Resource: kmsg.ACLResourceTypeTransactionalId, Name: "id",
				Pattern: kmsg.ACLResourcePatternTypeLiteral, Operation: kmsg.ACLOperationWrite, Allow: true,
			})))
		at := coordinatorOf(t, c, "id")
		r := rawOn(t, userOpts(c, login), int(at), "id", "t")
		o := r.init()
		require.Equal(t, kerr.TopicAuthorizationFailed.Code, r.add(o))
		require.NoError(t, c.MoveCoordinator("id", (at+1)%3))
		r.node = int(at+1) % 3
		require.Equal(t, kerr.TopicAuthorizationFailed.Code, r.add(o), method)
		admin := newRaw(t, c, "id")
		admin.node = r.node
		require.Zero(t, admin.add(o))
	}
}

// Topics that a client may not describe are missing from the transactions that it
// may, without an error, whichever node coordinates them.
func TestDescribeTransactionsHidesTopics(t *testing.T) {
	t.Parallel()
	allow := func(typ kmsg.ACLResourceType, name string, op kmsg.ACLOperation) kfake.ACL {
		return kfake.ACL{Resource: typ, Name: name, Pattern: kmsg.ACLResourcePatternTypeLiteral, Operation: op, Allow: true}
	}
	c := txntest.NewCluster(t, txntest.SeedTopics(1, "t", "seen"), txntest.Superuser("PLAIN", "admin", "secret"),
		txntest.KfakeOpts(kfake.EnableACLs(), kfake.User("SCRAM-SHA-256", "u", "p",
			allow(kmsg.ACLResourceTypeTransactionalId, "id", kmsg.ACLOperationWrite),
			allow(kmsg.ACLResourceTypeTopic, "seen", kmsg.ACLOperationDescribe))))
	for node := range int32(3) {
		require.NoError(t, c.MoveCoordinator("id", node))
		admin := newRaw(t, c, "id")
		admin.node = int(node)
		o := admin.init()
		for _, topic := range []string{"t", "seen"} {
			admin.topic = topic
			require.Zero(t, admin.add(o))
		}
		require.Len(t, admin.describe().Topics, 2)
		u := rawOn(t, userOpts(c, scram.Auth{User: "u", Pass: "p"}.AsSha256Mechanism()), int(node), "id", "t")
		s := u.describe()
		require.Zero(t, s.ErrorCode)
		require.Equal(t, "Ongoing", s.State)
		require.Len(t, s.Topics, 1)
		require.Equal(t, "seen", s.Topics[0].Topic)
	}
}
