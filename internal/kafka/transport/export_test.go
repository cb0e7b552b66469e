package transport

// ProbeLeader is the query of LedBy.
var ProbeLeader = (*Client).probeLeader

// HasLimitedLanes reports whether a refused connection has ever limited the coordinator lanes.
func (c *Client) HasLimitedLanes() bool {
	c.pool.mu.Lock()
	defer c.pool.mu.Unlock()
	return !c.pool.limitedAt.IsZero()
}
