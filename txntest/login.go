package txntest

import (
	"bytes"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// login is the client's authentication state. kfake authenticates the client,
// and the proxy observes the exchange.
type login struct {
	mechanism string
	user      string // "": not authenticated
	token     []byte // the client's PLAIN message, which can be replayed to other brokers
}

// principal returns the client's name in ACLs.
func (l *login) principal() string {
	if l.user == "" {
		return "User:ANONYMOUS"
	}
	return "User:" + l.user
}

// loginTo authenticates the client to another kfake broker. A SCRAM exchange
// cannot be replayed, so a SCRAM client is logged in there as the superuser;
// its own node has already checked its ACLs.
func (c *conn) loginTo(up *upstream) error {
	switch {
	case c.user == "":
		return nil
	case c.token != nil:
		return up.plainLogin(c.token)
	}
	return up.plainLogin(plainToken(c.cluster.admin))
}

func handleSASLHandshake(c *conn, r *request) (kmsg.Response, action) {
	c.mechanism = r.req.(*kmsg.SASLHandshakeRequest).Mechanism
	return nil, pass
}

func handleSASLAuthenticate(c *conn, r *request) (kmsg.Response, action) {
	token := r.req.(*kmsg.SASLAuthenticateRequest).SASLAuthBytes
	resp, err := c.call(r.req)
	if err != nil { // on failed authentication kfake just disconnects; Kafka responds first
		rejection := r.req.ResponseKind().(*kmsg.SASLAuthenticateResponse)
		rejection.ErrorCode = kerr.SaslAuthenticationFailed.Code
		c.write(appendResponse(nil, rejection, r.corr))
		return nil, hangup
	}
	if resp.(*kmsg.SASLAuthenticateResponse).ErrorCode == 0 {
		c.recordUser(token)
	}
	return resp, respond
}

// recordUser reads the user from a message that kfake has accepted.
func (l *login) recordUser(token []byte) {
	if l.mechanism == "PLAIN" {
		if parts := bytes.Split(token, []byte{0}); len(parts) == 3 {
			l.user, l.token = string(parts[1]), bytes.Clone(token)
		}
		return
	}
	// The first message of SCRAM: "n,,n=user,r=nonce".
	for field := range strings.SplitSeq(string(token), ",") {
		if user, ok := strings.CutPrefix(field, "n="); ok {
			l.user = strings.NewReplacer("=2C", ",", "=3D", "=").Replace(user)
			return
		}
	}
}
