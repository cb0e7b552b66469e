package faultnet

import "slices"

// hit is a fault that is applied to a request.
type hit struct {
	*Fault
	inj  *Injection
	hold *hold // nil without a delay
}

// matchesLocked reports whether Key and Node match.
func (i *Injection) matchesLocked(key int16, node int32) bool {
	f := &i.fault
	return !i.gone &&
		(f.Key == Any || f.Key == key) &&
		(f.Node == Any || f.Node == node)
}

// candidatesLocked returns the faults whose Key and Node match.
func (n *Net) candidatesLocked(key int16, node int32) []*Injection {
	var found []*Injection
	for _, inj := range n.faults {
		if inj.matchesLocked(key, node) {
			found = append(found, inj)
		}
	}
	return found
}

// pick returns the first of the candidates that matches the request.
func (n *Net) pick(candidates []*Injection, req Request) (hit, bool) {
	for _, inj := range candidates {
		// Match may call the Net's methods, so no mutex is locked here.
		if inj.fault.Match != nil && !inj.fault.Match(req) {
			continue
		}
		n.mu.Lock()
		h, ok := n.takeLocked(inj)
		n.mu.Unlock()
		if ok {
			return h, true
		}
	}
	return hit{}, false
}

// takeLocked counts a match. It reports whether the fault is applied, after Skip.
func (n *Net) takeLocked(inj *Injection) (hit, bool) {
	if inj.gone {
		return hit{}, false
	}
	if inj.skipped < inj.fault.Skip {
		inj.skipped++
		return hit{}, false
	}
	inj.hits++
	if limit := inj.fault.limit(); limit >= 0 && inj.hits >= limit {
		n.retireLocked(inj)
	}
	h := hit{Fault: &inj.fault, inj: inj}
	if inj.fault.holds() {
		h.hold = &hold{release: inj.release, delay: inj.fault.Delay}
	}
	n.changedLocked()
	return h, true
}

// retireLocked stops the fault from matching. It does not release what the fault holds.
func (n *Net) retireLocked(inj *Injection) {
	inj.gone = true
	n.faults = slices.DeleteFunc(n.faults, func(o *Injection) bool { return o == inj })
}

// refuseNextDial makes the fault refuse the next dial to addr.
func (n *Net) refuseNextDial(inj *Injection, addr string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if inj.fault.matchesDials() {
		return // it refuses dials in any case
	}
	if inj.refuse == nil {
		inj.refuse = make(map[string]int)
	}
	inj.refuse[addr]++
}

func (f *Fault) matchesDials() bool {
	return f.Action == Refuse && f.Key == Any && f.Match == nil
}

// refusesDialLocked reports whether a fault refuses this dial, and counts it.
func (n *Net) refusesDialLocked(addr string) bool {
	for _, inj := range n.injections {
		if inj.refuse[addr] > 0 {
			inj.refuse[addr]--
			return true
		}
	}
	node := n.nodeLocked(addr)
	for _, inj := range slices.Clone(n.faults) {
		if inj.fault.matchesDials() && inj.matchesLocked(Any, node) {
			if _, ok := n.takeLocked(inj); ok {
				return true
			}
		}
	}
	return false
}
