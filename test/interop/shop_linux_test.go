package interop

import (
	"context"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/kvclient"
)

// A shop has three applications on the unmodified SDK, each with a bucket of its own. They check
// every answer against a ledger, and every error against what the manual predicts.

var (
	shopRate    = flag.Int("shop.rate", 50, "how many documents each of the shop's three applications uses per second, at most")
	shopTimeout = flag.Duration("shop.timeout", 30*time.Second, "the timeout of the shop's requests")
)

const (
	sessionsBucket, queueBucket, ordersBucket = "sessions", "queue", "orders"

	workersPerBucket = 16
	documentSize     = 1000
	loadedVersion    = 1
)

var shopBuckets = []string{sessionsBucket, queueBucket, ordersBucket}

type shop struct {
	*hosts
	*shopJudge
	// documents is how many documents each bucket has at first.
	documents map[string]int
	// expiry is that of jobs and orders. Sessions always have one.
	expiry time.Duration

	workers []*shopWorker
	stop    func()
}

// newShop starts a cluster whose files have the bucket for orders, and adds the other two. Those
// get no durable writes, so one replica is enough.
func newShop(h *hosts, vbuckets int, documents map[string]int) *shop {
	h.start()
	for bucket, kind := range map[string]string{sessionsBucket: "ephemeral", queueBucket: "persistent"} {
		h.must("buckets", "create", bucket, "--kind", kind, "--replicas", "1",
			"--vbuckets", fmt.Sprint(vbuckets), "--quota", ampleQuota(documents[bucket]))
	}
	h.must("wait", "--healthy", "--buckets", strings.Join(shopBuckets, ","))
	return &shop{hosts: h, shopJudge: newShopJudge(h.t), documents: documents}
}

func ampleQuota(documents int) string {
	return fmt.Sprint(256+2*documents*documentSize/mebibyte, "MiB")
}

// orderSettings returns the edits to cluster.yaml for the bucket of orders. Its quota is an eighth
// of the data, if an engine can work with that. Embedded nodes keep everything in memory.
func orderSettings(vbuckets, documents int) []string {
	quota := ampleQuota(documents)
	if *engine != "" {
		quota = fmt.Sprint(max(32+vbuckets/8, documents*documentSize/8/mebibyte), "MiB")
	}
	return []string{
		"vbuckets: 1024", fmt.Sprint("vbuckets: ", vbuckets), "replicas: 1", "replicas: 2",
		"256MiB", quota + "\n    eviction: full_eviction",
	}
}

type shopDocument struct {
	Version int64
	Body    string
}

func shopKey(bucket string, i int) string { return fmt.Sprint(bucket, "-", i) }

func shopVBucket(key string, vbuckets int) int {
	return int(crc32.ChecksumIEEE([]byte(key))>>16&0x7fff) % vbuckets
}

// newShopDocument derives a document from its key and version. It compresses to about half.
func newShopDocument(key string, version int64) shopDocument {
	var seed [32]byte
	copy(seed[:], fmt.Sprint(version, key))
	noise := make([]byte, documentSize/3)
	_, _ = rand.NewChaCha8(seed).Read(noise) // it never fails
	return shopDocument{version, fmt.Sprintf("%-*s", documentSize, base64.StdEncoding.EncodeToString(noise))}
}

func (s *shop) expiryIn(bucket string) time.Duration {
	if bucket == sessionsBucket {
		return outlastsTest
	}
	return s.expiry
}

func (s *shop) kvClient(bucket string) *kvclient.Client {
	at := s.endpoint(0, s.clusterLogin())
	return kvclient.New(kvclient.Options{Bucket: bucket, Seeds: []string{at.Addr}, Credentials: at.Credentials, TLS: at.TLS})
}

// load fills a bucket in batches, which is much faster than through the SDK. It goes through the
// vbuckets in order, so that the engines write each file only a few times.
func (s *shop) load(bucket string) {
	const batchSize, jsonFlags = 1000, 2 << 24
	data := s.kvClient(bucket)
	defer data.Close()
	extras := binary.BigEndian.AppendUint64(nil, jsonFlags<<32|uint64(s.expiryIn(bucket).Seconds()))
	byVBucket := make([][]int, 1024)
	for i := range s.documents[bucket] {
		vb := shopVBucket(shopKey(bucket, i), len(byVBucket))
		byVBucket[vb] = append(byVBucket[vb], i)
	}
	for numbers := range slices.Chunk(slices.Concat(byVBucket...), batchSize) {
		var batch []mcbp.Packet
		for _, i := range numbers {
			key := shopKey(bucket, i)
			value, err := json.Marshal(newShopDocument(key, loadedVersion))
			require.NoError(s.t, err)
			batch = append(batch, mcbp.Packet{Opcode: mcbp.OpSet, Extras: extras, Key: []byte(key), Value: value})
		}
		s.eventually(bucket+" is loaded", func() error { // engines refuse writes while their disks catch up
			answers, err := data.Batch(s.t.Context(), batch)
			if err != nil {
				return err
			}
			var refused []mcbp.Packet
			for i, answer := range answers {
				if answer == nil {
					refused, err = append(refused, batch[i]), errors.New("no answer")
				} else if answer.Status() != mcbp.StatusSuccess {
					refused, err = append(refused, batch[i]), answer.Status()
				}
			}
			batch = refused
			return err
		})
	}
}

// open loads the documents, and starts the applications.
func (s *shop) open() {
	for _, bucket := range shopBuckets {
		s.load(bucket)
	}
	s.must("wait", "--healthy")
	sdk := s.connectSDK(s.user("add", "shop", "--role", "bucket_full_access:*", "--role", "scope_admin:"+queueBucket))
	ctx, cancel := context.WithCancel(s.t.Context())
	var running sync.WaitGroup
	s.stop = func() {
		cancel()
		running.Wait()
	}
	s.t.Cleanup(func() {
		s.stop()
		_ = sdk.Close(nil)
	})
	start := func(bucket *gocb.Bucket, interval time.Duration, use func(*shopWorker)) {
		w := s.newWorker(bucket.DefaultCollection())
		running.Go(func() {
			ticker := time.NewTicker(interval)
			defer ticker.Stop()
			for ; ctx.Err() == nil; <-ticker.C {
				use(w)
				w.uses.Add(1)
			}
		})
	}
	for i, use := range []func(*shopWorker){(*shopWorker).useSession, (*shopWorker).useJob, (*shopWorker).useOrder} {
		bucket := sdk.Bucket(shopBuckets[i])
		require.NoError(s.t, bucket.WaitUntilReady(killTimeout, nil))
		for range workersPerBucket {
			start(bucket, workersPerBucket*time.Second/time.Duration(*shopRate), use)
		}
	}
	start(sdk.Bucket(queueBucket), time.Second, (*shopWorker).useCollection)
}

// awaitWork waits until each worker has done a whole piece of work since the call.
func (s *shop) awaitWork() {
	var before []int64
	for _, w := range s.workers {
		before = append(before, w.uses.Load())
	}
	for i, w := range s.workers {
		s.eventually("the applications work", func() error {
			if w.uses.Load() < before[i]+2 {
				return fmt.Errorf("a request to %s hangs", w.bucket)
			}
			return nil
		})
	}
}

// audit stops the applications. It reads every document that they have used, and a sample of the
// others.
func (s *shop) audit() {
	const sample = 100_000
	s.stop()
	var reading sync.WaitGroup
	for _, w := range s.workers[:len(shopBuckets)*workersPerBucket] {
		reading.Go(func() {
			for i := w.index; i < w.keys; i += workersPerBucket * (1 + w.keys/sample) {
				w.track(i)
			}
			for key := range w.ledger.changes {
				w.read(key)
			}
		})
	}
	reading.Wait()
}

// shopWorker is the only user of the keys whose number, modulo [workersPerBucket], is its index.
type shopWorker struct {
	judge       *shopJudge
	bucket      string
	collection  *gocb.Collection
	index, keys int
	expiry      time.Duration
	durability  gocb.DurabilityLevel
	rng         *rand.Rand
	ledger      ledger
	version     int64
	uses        atomic.Int64
}

func (s *shop) newWorker(collection *gocb.Collection) *shopWorker {
	bucket := collection.Bucket().Name()
	w := &shopWorker{
		judge: s.shopJudge, bucket: bucket, collection: collection, index: len(s.workers) % workersPerBucket, keys: s.documents[bucket],
		expiry: s.expiryIn(bucket), rng: rand.New(rand.NewPCG(*killsSeed, uint64(len(s.workers)))), version: loadedVersion,
	}
	if bucket == ordersBucket {
		w.durability = majority
	}
	w.ledger = ledger{map[string][]ledgerChange{}, func(key string, c ledgerChange) bool {
		return w.durability != majority && s.mayBeLost(bucket, key, c)
	}}
	s.workers = append(s.workers, w)
	return w
}

// track enters a loaded document into the ledger, and returns its key.
func (w *shopWorker) track(i int) string {
	key := shopKey(w.bucket, i)
	if w.ledger.changes[key] == nil {
		w.ledger.add(key, ledgerChange{version: loadedVersion})
	}
	return key
}

// pick returns one of the worker's keys among the bucket's first n.
func (w *shopWorker) pick(n int) string {
	return w.track(w.index + workersPerBucket*w.rng.IntN(min(n, w.keys)/workersPerBucket))
}

// useSession extends a session. Now and then it also changes it, or lets it expire.
func (w *shopWorker) useSession() {
	key := w.pick(w.keys)
	cas, ok := w.read(key)
	switch chance := w.rng.IntN(16); {
	case !ok:
	case cas == 0 || chance < 4:
		w.write(key, cas)
	case chance == 4:
		called := time.Now()
		_, err := w.collection.Touch(key, 2*time.Second, &gocb.TouchOptions{Timeout: *shopTimeout})
		w.judge.request(w.bucket, "touch", key, called, err)
		w.ledger.add(key, ledgerChange{absent, called, time.Now(), true})
	}
}

// useJob adds or removes a job at the head of the queue. The other jobs are its backlog.
func (w *shopWorker) useJob() {
	const head = 2000
	key := w.pick(head)
	switch cas, ok := w.read(key); {
	case !ok:
	case cas == 0:
		w.write(key, 0)
	default:
		called := time.Now()
		_, err := w.collection.Remove(key, &gocb.RemoveOptions{Cas: cas, Timeout: *shopTimeout})
		w.record(key, absent, called, err)
	}
}

// useOrder changes a popular order or any order, so some reads follow writes and others need the
// disk.
func (w *shopWorker) useOrder() {
	const popular = 2000
	key := w.pick([]int{popular, w.keys}[w.rng.IntN(2)])
	if cas, ok := w.read(key); ok {
		w.write(key, cas)
	}
}

// useCollection creates a collection for a few jobs, and drops it with the jobs still in it.
func (w *shopWorker) useCollection() {
	const scope, jobs = "_default", 8
	bucket, name := w.collection.Bucket(), fmt.Sprint("batch", w.uses.Load())
	called := time.Now()
	err := bucket.CollectionsV2().CreateCollection(scope, name, nil, &gocb.CreateCollectionOptions{Timeout: *shopTimeout})
	if w.judge.request(w.bucket, "create collection", "", called, err); err != nil {
		return
	}
	w.collection = bucket.Collection(name)
	clear(w.ledger.changes)
	for i := range jobs {
		key := shopKey(name, i)
		w.ledger.add(key, ledgerChange{version: absent})
		w.write(key, 0)
		w.read(key)
	}
	called = time.Now()
	err = bucket.CollectionsV2().DropCollection(scope, name, &gocb.DropCollectionOptions{Timeout: *shopTimeout})
	w.judge.request(w.bucket, "drop collection", "", called, err)
}

// read checks a document. Its CAS is 0 if it doesn't exist.
func (w *shopWorker) read(key string) (cas gocb.Cas, ok bool) {
	called := time.Now()
	var got *gocb.GetResult
	var err error
	if w.bucket == sessionsBucket {
		got, err = w.collection.GetAndTouch(key, w.expiry, &gocb.GetAndTouchOptions{Timeout: *shopTimeout})
	} else {
		got, err = w.collection.Get(key, &gocb.GetOptions{Timeout: *shopTimeout})
	}
	var document shopDocument
	if err == nil {
		cas = got.Cas()
		if err := got.Content(&document); err != nil || document != newShopDocument(key, document.Version) {
			w.judge.failf("damaged document", "%s is %v (%v)", key, document, err)
		}
	} else if errors.Is(err, gocb.ErrDocumentNotFound) {
		err = nil
	}
	if w.judge.request(w.bucket, "read", key, called, err); err != nil {
		return 0, false
	}
	if err := w.ledger.check(key, ledgerChange{document.Version, called, time.Now(), false}); err != nil {
		w.judge.failf("wrong document in "+w.bucket, "%v", err)
	}
	return cas, true
}

// write replaces a document, or inserts it if the CAS is 0.
func (w *shopWorker) write(key string, cas gocb.Cas) {
	w.version++
	called, document := time.Now(), newShopDocument(key, w.version)
	var err error
	if cas == 0 {
		_, err = w.collection.Insert(key, document, &gocb.InsertOptions{
			Expiry: w.expiry, DurabilityLevel: w.durability, Timeout: *shopTimeout,
		})
	} else {
		_, err = w.collection.Replace(key, document, &gocb.ReplaceOptions{
			Cas: cas, Expiry: w.expiry, DurabilityLevel: w.durability, Timeout: *shopTimeout,
		})
	}
	w.record(key, w.version, called, err)
}

func (w *shopWorker) record(key string, version int64, called time.Time, err error) {
	// Nobody else writes this key, so a conflict needs an earlier change that was late or lost.
	if isAny(err, gocb.ErrCasMismatch, gocb.ErrDocumentExists, gocb.ErrDocumentNotFound) {
		if changes := w.ledger.changes[key]; !w.ledger.isCertain(key, changes[len(changes)-1]) ||
			w.ledger.mayBeLost(key, ledgerChange{called: called.Add(-lossWindow), returned: time.Now()}) { // a touch changes the CAS too
			return
		}
	}
	w.judge.request(w.bucket, "write", key, called, err)
	w.ledger.add(key, ledgerChange{version, called, time.Now(), err != nil})
}

func isAny(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}
