package faultnet

// addrSet is a set of addresses, which can also be "all but these".
type addrSet struct {
	all    bool
	except map[string]bool // addresses for which the opposite of all is true
}

func (z *addrSet) has(addr string) bool { return z.all != z.except[addr] }

func (z *addrSet) set(addr string, in bool) {
	if z.has(addr) == in {
		return
	}
	if z.except == nil {
		z.except = make(map[string]bool)
	}
	z.except[addr] = in != z.all
}

func (z *addrSet) setAll(in bool) { *z = addrSet{all: in} }

// Down closes the connections to addr, with what faults hold on them, and refuses dials to
// it until Up.
func (n *Net) Down(addr string) {
	n.mu.Lock()
	n.down.set(addr, true)
	hit := n.connsLocked(n.down.has)
	n.mu.Unlock()
	severAll(hit)
}

// Up undoes Down or DownAll for addr.
func (n *Net) Up(addr string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.down.set(addr, false)
}

// DownAll is Down for all addresses, including new ones.
func (n *Net) DownAll() {
	n.mu.Lock()
	n.down.setAll(true)
	hit := n.connsLocked(nil)
	n.mu.Unlock()
	severAll(hit)
}

// UpAll undoes every Down and DownAll.
func (n *Net) UpAll() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.down.setAll(false)
}

// Blackhole stalls the connections to addr until Heal: writes succeed, nothing arrives in
// either direction, and dials hang. Heal then delivers everything, except on connections
// that the client has closed meanwhile.
func (n *Net) Blackhole(addr string) { n.stall(func(z *addrSet) { z.set(addr, true) }) }

// Heal undoes Blackhole or BlackholeAll for addr.
func (n *Net) Heal(addr string) { n.stall(func(z *addrSet) { z.set(addr, false) }) }

// BlackholeAll is Blackhole for all addresses, including new ones.
func (n *Net) BlackholeAll() { n.stall(func(z *addrSet) { z.setAll(true) }) }

// HealAll undoes every Blackhole and BlackholeAll.
func (n *Net) HealAll() { n.stall(func(z *addrSet) { z.setAll(false) }) }

func (n *Net) stall(change func(*addrSet)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	change(&n.stalled)
	close(n.healed) // wake blocked dials
	n.healed = make(chan struct{})
	for _, c := range n.connsLocked(nil) {
		c.setStalled(n.stalled.has(c.addr))
	}
}

func severAll(conns []*conn) {
	for _, c := range conns {
		c.sever()
	}
}
