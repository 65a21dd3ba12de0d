package dcp

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/relay"
)

// Metrics are updated when replications and streams change, never per document; the relays' byte
// counts are read during a scrape. All managers that share a registerer share one collector, which
// is registered as long as at least one of them is running. Label values are bucket names, node
// names and fixed keywords, never vbuckets.

// Metric descriptions.
var (
	pairLabels = []string{"bucket", "consumer", "producer"}

	connectionsDesc = prometheus.NewDesc("shearpin_replication_connections",
		"Replications (pairs of DCP connections) by state: connecting, up, or down until the next attempt.",
		[]string{"bucket", "consumer", "state"}, nil)
	replicationUpDesc = prometheus.NewDesc("shearpin_replication_link_up",
		"Whether all replications from the producer to the consumer are up.", pairLabels, nil)
	streamsDesc = prometheus.NewDesc("shearpin_replication_streams",
		"Streams of vbuckets, by state: adding, live, closing or takeover.", append(pairLabels[:3:3], "state"), nil)
	restartsDesc = prometheus.NewDesc("shearpin_replication_restarts_total",
		"How often the connections of a replication were replaced, by reason.", append(pairLabels[:3:3], "reason"), nil)
	giveUpsDesc = prometheus.NewDesc("shearpin_replication_give_ups_total",
		"How often a replication gave up for a while, by reason.", append(pairLabels[:3:3], "reason"), nil)
	connectFailuresDesc = prometheus.NewDesc("shearpin_replication_connect_failures_total",
		"Failed attempts to open a DCP connection, by end and step of the handshake.",
		append(pairLabels[:3:3], "role", "step"), nil)
	streamEndsDesc = prometheus.NewDesc("shearpin_stream_ends_total",
		"STREAM_ENDs by reason and by the state of the stream: adding, live, closing, takeover, stale (it had already ended) or "+
			"unknown.", append(pairLabels[:3:3], "status", "phase"), nil)
	setupDesc = prometheus.NewDesc("shearpin_stream_setup_duration_seconds",
		"Time from an ADD_STREAM to the answer that makes its stream live.", []string{"bucket", "consumer"}, nil)
	bytesDesc = prometheus.NewDesc("shearpin_proxy_bytes_total",
		"Bytes read from one node to pass on to the other.", append(pairLabels[:3:3], "direction"), nil)
	framesDesc = prometheus.NewDesc("shearpin_proxy_frames_total",
		"Frames read from one node to pass on to the other.", append(pairLabels[:3:3], "direction"), nil)

	allDescs = []*prometheus.Desc{
		connectionsDesc, replicationUpDesc, streamsDesc, restartsDesc, giveUpsDesc,
		connectFailuresDesc, streamEndsDesc, setupDesc, bytesDesc, framesDesc,
	}
)

// metrics holds the counters of one manager. They survive a restart of the manager's process.
//
// Locks must be acquired in this order:
//
//  1. metrics.registering
//  2. collector.changing
//  3. collector.mu
//  4. metrics.mu
//  5. replicationMeter.mu or traffic.mu
type metrics struct {
	registerer       prometheus.Registerer
	bucket, consumer string
	traffic          *traffic

	// The mutex registering is held during calls to the Prometheus registerer. The field processes
	// counts this manager's running processes: the metrics stay registered until the last one has
	// ended.
	registering sync.Mutex
	processes   int
	collector   *collector

	mu           sync.Mutex
	replications map[replicationKey]*replicationMeter
	// expected lists the producers passed to [Manager.Expect]. Each is reported as down if it has
	// no replication.
	expected []string
	// setup is the histogram of how long streams took to open, summed over the replications that no
	// longer exist. It keeps the exported totals from dropping when a replication is removed.
	setup durations
	// unregistered is closed when the last process has ended and the metrics are unregistered.
	unregistered chan struct{}
}

func newMetrics(registerer prometheus.Registerer, bucket, consumer string, traffic *traffic) *metrics {
	return &metrics{
		registerer: registerer, traffic: traffic, replications: map[replicationKey]*replicationMeter{},
		bucket: label(bucket), consumer: label(consumer),
	}
}

// label makes a name valid UTF-8, as Prometheus requires.
func label(name string) string { return strings.ToValidUTF8(name, "�") }

// register registers the metrics until the process ends. Without a registerer, they are not
// exported.
func (m *metrics) register(process context.Context, log *slog.Logger) error {
	if m.registerer == nil {
		return nil
	}
	m.registering.Lock()
	defer m.registering.Unlock()
	if m.processes == 0 {
		c, err := addToCollector(m)
		if err != nil {
			return &MetricsError{Err: err}
		}
		m.collector = c
		m.mu.Lock()
		m.unregistered = make(chan struct{})
		m.mu.Unlock()
	}
	m.processes++
	context.AfterFunc(process, func() { m.unregister(log) })
	return nil
}

func (m *metrics) unregister(log *slog.Logger) {
	m.registering.Lock()
	defer m.registering.Unlock()
	m.processes--
	if m.processes > 0 {
		return
	}
	_ = task.Guard(log, func() error { m.collector.remove(m); return nil }) // the process has ended, so the log must do
	m.mu.Lock()
	defer m.mu.Unlock()
	close(m.unregistered)
}

// awaitUnregistered waits until the metrics of processes that have ended are unregistered.
func (m *metrics) awaitUnregistered(ctx context.Context) error {
	m.mu.Lock()
	done := m.unregistered
	m.mu.Unlock()
	if done == nil {
		return nil
	}
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// replication returns the meter of a replication, which lasts across its restarts.
func (m *metrics) replication(key replicationKey) *replicationMeter {
	m.mu.Lock()
	defer m.mu.Unlock()
	r, ok := m.replications[key]
	if !ok {
		r = newReplicationMeter()
		m.replications[key] = r
	}
	return r
}

func (m *metrics) expect(producers []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.expected = producers
}

// forget drops the meters of replications that no longer exist.
func (m *metrics) forget(ended func(replicationKey) bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.replications, func(key replicationKey, r *replicationMeter) bool {
		if !ended(key) {
			return false
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		m.setup.add(r.setup)
		return true
	})
}

// collector is shared by all managers with the same registerer.
type collector struct {
	// changing is held while a member is added or removed, including the call to the registerer. A
	// scrape doesn't take this lock.
	changing sync.Mutex
	closed   bool

	mu      sync.Mutex
	members map[*metrics]struct{}
}

// maxAttempts limits the retries in addToCollector. A retry is needed if the registered collector
// is being unregistered because no manager uses it any more. That takes only a moment, so only a
// broken registerer reaches the limit.
const maxAttempts = 1000

// addToCollector adds m to the registerer's collector, registering one if necessary.
func addToCollector(m *metrics) (*collector, error) {
	for range maxAttempts {
		c := &collector{members: map[*metrics]struct{}{}}
		if err := m.registerer.Register(c); err != nil {
			var registered prometheus.AlreadyRegisteredError
			if !errors.As(err, &registered) {
				return nil, err
			}
			other, ok := registered.ExistingCollector.(*collector)
			if !ok {
				return nil, err
			}
			c = other
		}
		if c.add(m) {
			return c, nil
		}
	}
	return nil, errors.New("the registerer still has a collector that was unregistered")
}

// add adds m to the collector. It returns false if the collector has been unregistered.
func (c *collector) add(m *metrics) bool {
	c.changing.Lock()
	defer c.changing.Unlock()
	if c.closed {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.members[m] = struct{}{}
	return true
}

// remove removes a manager's metrics from the collector, and unregisters the collector if no
// manager is left.
//
// It holds c.changing until then, so that other managers wait before they register a new collector.
// A registerer identifies collectors by their metric descriptions, so a late Unregister would
// remove that new one instead.
func (c *collector) remove(m *metrics) {
	c.changing.Lock()
	defer c.changing.Unlock()
	c.mu.Lock()
	delete(c.members, m)
	c.closed = len(c.members) == 0
	c.mu.Unlock()
	if c.closed {
		m.registerer.Unregister(c)
	}
}

// Describe implements prometheus.Collector.
func (c *collector) Describe(out chan<- *prometheus.Desc) {
	for _, d := range allDescs {
		out <- d
	}
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(out chan<- prometheus.Metric) {
	c.mu.Lock()
	members := slices.Collect(maps.Keys(c.members))
	c.mu.Unlock()
	s := newScrape()
	for _, m := range members {
		m.collect(s)
	}
	s.emit(out)
}

// scrape accumulates the values for one Prometheus scrape. Several managers may report a metric
// with the same labels, so their values are added up here before they are exported.
type scrape struct {
	values map[seriesKey]float64
	pairs  map[pairKey]pairUp
	setups map[[2]string]*durations
}

// seriesKey is a metric with its label values.
type seriesKey struct {
	desc   *prometheus.Desc
	labels [5]string
}

type (
	pairKey struct{ bucket, consumer, producer string }
	pairUp  struct{ replications, up int }
)

func newScrape() *scrape {
	return &scrape{values: map[seriesKey]float64{}, pairs: map[pairKey]pairUp{}, setups: map[[2]string]*durations{}}
}

func (s *scrape) add(desc *prometheus.Desc, value float64, labels ...string) {
	key := seriesKey{desc: desc}
	copy(key.labels[:], labels)
	s.values[key] += value
}

// collect adds the counters of one manager.
func (m *metrics) collect(s *scrape) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, state := range meterStateNames {
		s.add(connectionsDesc, 0, m.bucket, m.consumer, state)
	}
	at := [2]string{m.bucket, m.consumer}
	all, ok := s.setups[at]
	if !ok {
		all = &durations{}
		s.setups[at] = all
	}
	all.add(m.setup)
	present := map[string]bool{}
	for key, r := range m.replications {
		present[key.producer] = true
		pair := pairKey{bucket: m.bucket, consumer: m.consumer, producer: label(key.producer)}
		all.add(r.collect(s, pair))
		s.addTraffic(pair, m.traffic.stats(key))
	}
	for _, producer := range m.expected {
		if pair := (pairKey{bucket: m.bucket, consumer: m.consumer, producer: label(producer)}); !present[producer] {
			s.pairs[pair] = pairUp{replications: s.pairs[pair].replications + 1, up: s.pairs[pair].up}
		}
	}
}

// addTraffic adds what was read from the two nodes of a replication.
func (s *scrape) addTraffic(pair pairKey, read relay.Stats) {
	for direction, t := range map[string]relay.Traffic{
		"consumer_to_producer": read.FromConsumer, "producer_to_consumer": read.FromProducer,
	} {
		s.add(bytesDesc, float64(t.Bytes), pair.bucket, pair.consumer, pair.producer, direction)
		s.add(framesDesc, float64(t.Frames), pair.bucket, pair.consumer, pair.producer, direction)
	}
}

// collect adds the counters of one replication and returns its setup times.
func (r *replicationMeter) collect(s *scrape, pair pairKey) durations {
	r.mu.Lock()
	defer r.mu.Unlock()
	b := pair.bucket
	c := pair.consumer
	p := pair.producer
	s.add(connectionsDesc, 1, b, c, r.state.String())
	up := s.pairs[pair]
	up.replications++
	if r.state == meterUp {
		up.up++
	}
	s.pairs[pair] = up
	for state := streamAdding; int(state) < len(r.streams); state++ {
		s.add(streamsDesc, float64(r.streams[state]), b, c, p, state.String())
	}
	for reason, n := range r.restarts {
		s.add(restartsDesc, float64(n), b, c, p, reason)
	}
	for reason, n := range r.giveUps {
		s.add(giveUpsDesc, float64(n), b, c, p, reason)
	}
	for at, n := range r.refusals {
		s.add(connectFailuresDesc, float64(n), b, c, p, at.role, at.step)
	}
	for end, n := range r.ends {
		s.add(streamEndsDesc, float64(n), b, c, p, end.status, end.phase)
	}
	return r.setup
}

// kinds maps each metric to its number of labels and its type.
var kinds = map[*prometheus.Desc]struct {
	labels int
	kind   prometheus.ValueType
}{
	connectionsDesc:     {3, prometheus.GaugeValue},
	replicationUpDesc:   {3, prometheus.GaugeValue},
	streamsDesc:         {4, prometheus.GaugeValue},
	restartsDesc:        {4, prometheus.CounterValue},
	giveUpsDesc:         {4, prometheus.CounterValue},
	connectFailuresDesc: {5, prometheus.CounterValue},
	streamEndsDesc:      {5, prometheus.CounterValue},
	bytesDesc:           {4, prometheus.CounterValue},
	framesDesc:          {4, prometheus.CounterValue},
}

func (s *scrape) emit(out chan<- prometheus.Metric) {
	for pair, of := range s.pairs {
		up := 0.0
		if of.up == of.replications {
			up = 1
		}
		s.add(replicationUpDesc, up, pair.bucket, pair.consumer, pair.producer)
	}
	for key, value := range s.values {
		of := kinds[key.desc]
		out <- prometheus.MustNewConstMetric(key.desc, of.kind, value, key.labels[:of.labels]...)
	}
	for at, d := range s.setups {
		var count uint64
		buckets := map[float64]uint64{}
		for i, n := range d.counts {
			count += n
			if i < len(setupBuckets) {
				buckets[setupBuckets[i]] = count
			}
		}
		out <- prometheus.MustNewConstHistogram(setupDesc, count, d.sum, buckets, at[:]...)
	}
}
