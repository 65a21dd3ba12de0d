package faults

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/testdata/bridge"
)

// Features that work alone may fail in pairs. Each of these stories draws a few kinds of steps and
// repeats them, which makes a given pair meet far more often than if it used all kinds.

// use carries out the steps that use features.
//
//	write                            add, replace and delete documents in all collections
//	overfill BUCKET                  make a cache evict documents
//	purge BUCKET                     its tombstones, if they last a minute at most
//	edit BUCKET SETTING=VALUE
//	collection BUCKET NAME LIMIT     create it, or change its maximum TTL: a duration, "none" or "bucket"
//	create-collection, drop-collection BUCKET NAME
//	backup, restore-backup BUCKET
//	empty NODE                       rebalance onto the other active nodes
//	graceful NODE                    fail it over gracefully
//	damage KIND SLOT NODE            see [world.damageCopy]
//	forced                           the following steps may leave only the damaged copy
//	guard DURATION                   see [world.guardWrites]
//	recover                          end all faults, and follow the advice
//
// [world.drive] has further steps.
func (w *world) use(words []string) (outcome string) {
	var err error
	switch words[0] {
	case "write":
		w.writeBatch()
		return ""
	case "overfill":
		w.overfill(w.bucket(words[1]))
		return ""
	case "purge":
		w.purge(w.bucket(words[1]))
		return ""
	case "damage":
		w.damageCopy(words[1], words[2], words[3])
		return ""
	case "engine-clock":
		w.setEngineClock(words[1], words[2])
		return ""
	case "others-serve":
		w.checkOthersServe()
		return ""
	case "whole-again":
		w.checkWholeAgain()
		return ""
	case "forced":
		w.damaged.isForced = true
		return ""
	case "recover":
		w.recover()
		return ""
	case "guard":
		d, err := time.ParseDuration(words[1])
		require.NoError(w.t, err)
		w.guardWrites(d)
		return ""
	case "edit":
		err = w.editBucket(w.bucket(words[1]), words[2])
	case "collection":
		err = w.editCollection(words[1], words[2], words[3])
	case "create-collection":
		err = w.createCollection(words[1], words[2])
	case "drop-collection":
		err = w.dropCollection(words[1], words[2])
	case "backup":
		err = w.backUp(words[1])
	case "restore-backup":
		err = w.restoreBackup(words[1])
	case "empty":
		err = w.complete("rebalance", words[1:])
	case "graceful":
		err = w.complete("graceful", words[1:])
	default:
		return w.drive(words)
	}
	return strings.Join(words, " ") + ": " + w.outcome(words[0], err)
}

// outcome logs and counts the result of a step that faults may prevent.
func (w *world) outcome(step string, err error) string {
	w.log.Info("sim: done", "step", step, "err", err)
	if err != nil {
		w.counts.events.add(fmt.Sprintf("%s failed: %.100s", step, kindOf([]string{err.Error()})))
		return "failed"
	}
	w.counts.events.add(step + " ok")
	return "ok"
}

func oneOf[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

// undrawn are the settings and values that stories leave out.
var undrawn = []string{
	"vbuckets", "directory", // the checks rely on them
	"backend",                  // embedded nodes have no Magma
	"replicas=0", "replicas=3", // no copy to compare, or too few nodes
	"max_ttl=1s", // no document would be left to compare
}

// choicesFor returns pairs such as "max_ttl=2h".
func choicesFor(s bridge.Setting) (pairs []string) {
	for _, value := range s.Samples() {
		if pair := s.Name + "=" + value; !slices.Contains(undrawn, s.Name) && !slices.Contains(undrawn, pair) {
			pairs = append(pairs, pair)
		}
	}
	return pairs
}

func TestStoriesCanDrawEverySetting(t *testing.T) {
	for _, s := range bridge.Settings(rebalance.Persistent) {
		assert.True(t, len(choicesFor(s)) > 1 || slices.Contains(undrawn, s.Name), "%s needs samples", s.Name)
	}
}

// author makes up a story about one bucket.
type author struct {
	shape
	rng   *rand.Rand
	kind  rebalance.BucketKind
	story []string
	// features are the kinds of steps that the story uses.
	features []func()
	// away is the node that has a fault, if any.
	away string
}

// newAuthor draws that bucket, and sometimes a second one.
func newAuthor(rng *rand.Rand, s shape) *author {
	kinds := []rebalance.BucketKind{rebalance.Persistent, rebalance.Ephemeral}
	a := &author{shape: s, rng: rng, kind: oneOf(rng, kinds...)}
	a.young = true
	a.verifies = true
	a.declared = []string{drawBucket(rng, firstBucket, a.kind)}
	if rng.IntN(6) == 0 {
		a.declared = append(a.declared, drawBucket(rng, "other", oneOf(rng, kinds...)))
	}
	return a
}

// add appends steps, in which B stands for the bucket, and N for the node that is away.
func (a *author) add(steps string) {
	a.story = append(a.story, strings.Split(strings.NewReplacer("B", firstBucket, "N", a.away).Replace(steps), ", ")...)
}

func (a *author) pick(choices ...string) string { return oneOf(a.rng, choices...) }

// node returns one that isn't away.
func (a *author) node() string {
	for {
		if node := fmt.Sprint("n", a.rng.IntN(a.nodes)); node != a.away {
			return node
		}
	}
}

// drawBucket returns a declaration that gives about half of the settings.
func drawBucket(rng *rand.Rand, name string, kind rebalance.BucketKind) string {
	words := []string{name, "kind=" + string(kind)}
	for _, s := range bridge.Settings(kind) {
		if choices := choicesFor(s); s.Name != "kind" && choices != nil && rng.IntN(2) == 0 {
			words = append(words, oneOf(rng, choices...))
		}
	}
	return strings.Join(words, ":")
}

// randomFeatures is like [randomStory], but draws the buckets' settings, and uses features between
// and during the faults.
func randomFeatures(rng *rand.Rand) (s shape, story []string, single bool) {
	a := newAuthor(rng, shape{nodes: oneOf(rng, 3, 3, 4), replicas: 1, agents: rng.IntN(3) > 0})
	all := []func(){a.editSetting, a.limitBucket, a.limitCollection, a.purge, a.backUp}
	for _, i := range rng.Perm(len(all))[:1+rng.IntN(3)] {
		a.features = append(a.features, all[i])
	}
	if strings.Contains(a.declared[0], "auto_delete") {
		a.declared[0] += ":small"
		a.features = append(a.features, func() { a.add("overfill B") })
	}
	a.add("write")
	for range 2 + rng.IntN(2) {
		a.useFeatures()
		oneOf(rng, a.move, a.move, a.briefFault, a.briefFault, a.absence, a.absence)()
	}
	return a.shape, a.story, false
}

func (a *author) useFeatures() {
	for range 1 + a.rng.IntN(2) {
		oneOf(a.rng, a.features...)()
	}
}

func (a *author) editSetting() {
	var choices []string
	for _, s := range bridge.Settings(a.kind) {
		if s.Changes {
			choices = append(choices, choicesFor(s)...)
		}
	}
	a.add("edit B " + a.pick(choices...) + ", write")
}

func (a *author) limitBucket() {
	a.add("edit B max_ttl=" + a.pick("none", "none", "2h", "20d") + ", write, wait 2s")
}

func (a *author) limitCollection() {
	name := a.pick("items", "items", "items", "notes", "_default")
	if name != "_default" && a.rng.IntN(8) == 0 {
		a.add("drop-collection B " + name)
	}
	for range 1 + a.rng.IntN(3) {
		a.add("collection B " + name + " " + a.pick("bucket", "none", "3h", "30h", "900h") + ", write")
	}
	a.add("wait 2s") // so that expiries show whether an old limit was applied afterwards
}

func (a *author) purge() {
	age := "1s"
	if a.kind == rebalance.Persistent {
		age = "1m"
	}
	a.add("edit B tombstone_age=" + age + ", write")
	if a.kind == rebalance.Ephemeral || (a.away != "" && !slices.Contains(a.story, "purge "+firstBucket)) { // it takes a minute
		a.add("purge B" + a.pick("", ", edit B tombstone_age=2h", ", edit B tombstone_age=default"))
	}
}

func (a *author) backUp() {
	if slices.Contains(a.story, "backup "+firstBucket) && a.rng.IntN(3) > 0 {
		a.add("restore-backup B")
	} else {
		a.add("backup B, write")
	}
}

// move builds a node's copies anew.
func (a *author) move() { a.add("empty " + a.node() + ", shearpin rebalance") }

// briefFault ends before the node is failed over.
func (a *author) briefFault() {
	a.away = a.node()
	a.add(a.pick("freeze N", "cut N", "drop manager N", "kill N", "stop N", "kill N, wipe N", "stop-manager, kill N, start-manager",
		fmt.Sprintf("start-rebalance %s, wait %dms, kill N", a.node(), 1+a.rng.IntN(200))))
	oneOf(a.rng, a.features...)()
	a.add("mend-network, start N, thaw N, write, recover")
	a.away = ""
}

// absence fails a node over, and lets it return with old copies.
func (a *author) absence() {
	a.away = a.node()
	if a.rng.IntN(2) == 0 {
		a.add("graceful N")
	} else {
		a.add("wait 3s, " + a.pick("cut N", "freeze N", "kill N", "stop N") + ", wait 6s, shearpin failover N")
	}
	a.add(a.pick("write", "shearpin rebalance --rebuild-only"))
	a.useFeatures()
	for range a.rng.IntN(3) {
		a.move()
	}
	a.add(a.pick("", "", "stop-manager, start-manager, ") + "join N, start N, thaw N, wait 2s")
	a.add("shearpin add-back N --discard-diverged, shearpin rebalance")
	a.away = ""
}
