// Package faultnet is a test network that injects faults at chosen requests and logs all
// requests.
//
// A Kafka client uses a [Net] as its dialer. The Net parses request boundaries, so a fault
// can target a specific request (the second EndTxn, any Produce to node 1):
//
//	nw := faultnet.New()
//	defer nw.Close()
//	cl, err := kgo.NewClient(kgo.SeedBrokers(addrs...), kgo.Dialer(nw.Dial))
//
//	cut := nw.Inject(faultnet.Fault{
//		Key:    int16(kmsg.EndTxn),
//		Node:   faultnet.Any,
//		Action: faultnet.CutAfter,
//	})
//	// ... the broker applies the next EndTxn, and the client gets no response ...
//	require.Equal(t, 1, cut.Hits())
//
// Brokers need no change, so the same test runs on an embedded cluster and on a Kafka of
// several nodes. With [WithTLS] the Net encrypts the connection itself, and so still sees
// the requests. A server that accepts connections uses [Net.Relay].
//
// # Faults
//
// A [Fault] selects requests, its [Action] says what happens to them, and an [Injection]
// counts them. A test must check the count, or it may pass without ever hitting the fault.
//
//	Refuse        the write fails; the broker does not get the request
//	CutBefore     the connection breaks; the broker does not get the request
//	CutAfter      the connection breaks after the broker has responded
//	CutLate       the connection breaks; the broker gets the request later
//	Delay         the client gets the response later
//	DelayRequest  the broker gets the request later
//	Duplicate     the broker gets the request twice, the client one response
//	Answer        the client gets an error code; the broker does not get the request
//	AnswerAfter   the client gets an error code in place of the broker's response
//	Rewrite       the client gets the broker's response, edited
//
// A client cannot tell CutBefore, CutAfter and CutLate apart. The other requests in
// flight on the connection are lost too.
//
// [Net.Down] makes a whole broker unreachable. With [Net.Blackhole] it accepts bytes and
// never responds.
//
// # Order and cost
//
// As in Kafka, responses arrive in request order, so a delayed one blocks those behind it.
// Without faults, the Net only parses headers and copies bodies for the log. It copies
// Produce, Fetch and ShareFetch bodies only with [WithDataBodies].
//
// # Limits
//
// The log retains every request until [Net.Reset], at about 400 bytes each plus the bodies.
//
// From the first byte that cannot belong to a request (as after SaslHandshake v0, which raw
// tokens follow), a connection's bytes pass unchanged and are not in the log. Produce with
// acks 0 has no response: CutAfter then cuts after the write, and Answer only drops the
// request.
package faultnet
