package palisade

// BeginWith makes the client ask this node first, instead of a random one.
func (c *Client) BeginWith(node int) { c.first = node }

// SpendRetryBudget makes each call fail that needs the retry budget within the next hour.
func (c *Client) SpendRetryBudget() { c.budget.left = -3600 * retriesPerSecond }
