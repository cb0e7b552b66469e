package txntest

import "github.com/twmb/franz-go/pkg/kmsg"

// handleJoinGroup removes protocols with duplicate names, which make kfake panic.
func handleJoinGroup(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*kmsg.JoinGroupRequest)
	seen := make(map[string]bool, len(req.Protocols))
	unique := make([]kmsg.JoinGroupRequestProtocol, 0, len(req.Protocols))
	for _, p := range req.Protocols {
		if !seen[p.Name] {
			seen[p.Name] = true
			unique = append(unique, p)
		}
	}
	if len(unique) == len(req.Protocols) {
		return nil, pass
	}
	req.Protocols = unique
	resp, err := c.callWithFailover(req)
	if err != nil {
		return nil, hangup
	}
	return resp, respond
}
