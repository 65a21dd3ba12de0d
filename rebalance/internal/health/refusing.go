package health

// SetRefusing records, by node, which buckets refuse clients because they were loaded on a full
// disk. Health checks can't detect this, because an engine only reports it when asked to admit
// clients.
func (m *Monitor) SetRefusing(buckets map[string][]string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.refusing = buckets
}

// refusal returns [Node].Refuses.
func (m *Monitor) refusal(node string) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	buckets := m.refusing[node]
	if len(buckets) == 0 {
		return ""
	}
	return "its disk accepted no writes during the warm-up of " + describeBuckets(buckets) +
		", so it refuses clients until there is room for another warm-up"
}
