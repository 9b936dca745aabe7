package palisadetest

import "time"

// QueueLength returns how many requests wait for the lock, without those that only try once.
func (f *FakeCluster) QueueLength(name string) (length int) {
	f.table.mutex.Lock()
	defer f.table.mutex.Unlock()
	for _, c := range f.table.queue {
		if c.names[0] == name && time.Now().Before(c.until) {
			length++
		}
	}
	return length
}
