package calltest_test

// check requires one bill for each order, and none from a transaction whose error has allowed a retry.
func (f *fleet) check(bills map[string]int) {
	g := f.group
	billsOf := make(map[int]int) // by order
	for _, m := range g.members {
		for _, d := range m.deliveries {
			if d.isInDoubt {
				d.isBilled.Store(bills[d.bill] > 0)
			}
			g.checkBill(d, bills[d.bill])
			billsOf[d.order] += bills[d.bill]
		}
	}
	for order := range g.orders {
		if billsOf[order] != 1 {
			f.Errorf("wrong output: order %d has %d bills, after %v", order, billsOf[order], g.deliveriesOf(order))
		}
	}
	g.checkRewinds()
}
