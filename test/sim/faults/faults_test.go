package faults

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
	"github.com/shearpin/shearpin/test/seeds"
)

var (
	sims       = flag.Int("sims", long.Choose(1, 2), "how many random sequences of faults to try")
	partitions = flag.Bool("partitions", false, "make the random faults those of the network, in clusters that may be busy")
	aims       = flag.Bool("aims", false, "make a random fault fall between two steps of an operation")
	surrounded = flag.Bool("surroundings", false, "add slow and dead resolvers, wrong clocks and read-only disks to the random faults")
	meddles    = flag.Bool("meddles", false, "let the operator give commands while the cluster heals itself")
	unattended = flag.Bool("outages", false, "give the cluster buckets of different kinds, and leave it alone after random faults")
	misreads   = flag.Bool("failing-reads", false, "let single reads of managers and agents fail between the random faults")
	slowness   = flag.Bool("slowness", false, "let disks and links become slow between the random faults")
	verifies   = flag.Bool("verifies", false, "let the manager compare copies in the background during the random faults")
	showLogs   = flag.Bool("logs", false, "with -v, print the logs of simulations that pass too")
)

// counts are the totals of all simulations. named counts the lost writes that a warning had named,
// and singles the failovers after a single fault.
type counts struct {
	kills, partitions, badLinks, aimed, failovers, singles, refusals, named, files atomic.Int64
	// events are those of the managers, and claims the statements that were checked.
	events, claims tally
	// delays has the seconds for which vbuckets were offline although they could have served.
	delays tally
}

func (c *counts) String() string {
	return fmt.Sprintf("%d kills, %d partitions, %d bad links, %d faults between two steps, "+
		"%d failovers by command, %d after a single fault, %d refusals, "+
		"%d lost writes that were named first, %d copies built from files%s\nclaims checked:%s\nseconds of waiting:%s",
		c.kills.Load(), c.partitions.Load(), c.badLinks.Load(), c.aimed.Load(),
		c.failovers.Load(), c.singles.Load(), c.refusals.Load(), c.named.Load(), c.files.Load(), &c.events, &c.claims, &c.delays)
}

// step carries out one line of a story, and returns the outcome of a command. A NODE is a name, or
// "without-actives".
//
//	stop, kill, start, freeze, thaw NODE    its engine
//	crash NODE                              kill its engine at once, rather than at the worst moment
//	save, restore, wipe NODE                its files; the last two only while the engine is down
//	kill-agent, start-agent NODE
//	hang, unhang NODE                       the replications into it
//	drop, mend HOST NODE...                 the connections from a node or "manager" to these nodes; a node's route to itself is that from its agent to its engine
//	slow, fast HOST [NODE...]               what a host receives over its connections to these nodes, or to all
//	slow-sending, fast-sending HOST [NODE...]   what it sends over them
//	cut, join NODE...                       their machines from the manager and all other nodes, but not from clients
//	cuts dropped|refused|prohibited|no-route   how the later drops and cuts answer a new connection
//	mend-network                            end all of these faults
//	latency DURATION                        the longest that anything takes one way, except between clients and engines
//	disk-rate BYTES NODE                    per second, also for the warm-up; 0 for no limit. A real engine ignores it
//	start-rebalance, paused-rebalance [NODE...]   without waiting for it; the nodes are to leave
//	start-removal, paused-removal NODE      the same with --remove
//	paused-graceful NODE                    start a graceful failover
//	maintenance on|off
//	small-disk, fail-disk, mend-disk NODE   only a small disk can be filled under a real engine
//	hang-consumers, unhang-consumers NODE   its engine stops reading replications, even new ones, but answers everything else
//	fail-read stats|seqnos|failover-log N NODE   its engine answers N more such requests, and refuses the next one
//	kill-in-takeover NODE                   start a rebalance, and kill the machine when it has taken over a vbucket
//	aim KIND N STEP...                      set a trap: STEP happens just after the manager's Nth step of a kind, in the next failover by command
//	spring                                  or else in what it does by itself now
//	losses                                  count the vbuckets that the status warns of
//	stop-manager, start-manager
//	halt-manager                            for a trap: it changes nothing more, as if it had died. stop-manager must follow
//	wait DURATION                           and check what the manager claims meanwhile
//	settle                                  wait until no outage is needless, and check the reasons for the others
//	obey [NODE...]                          follow the advice until there is no outage; the nodes can't be repaired
//	clients on|off                          whether they make changes
//	await-rebuild                           wait until one has begun
//	advice                                  enter the command that the status recommends
//	shearpin ...                            enter this command
//	now ...                                 enter a command without the audit that otherwise comes first, and takes time
//	timed shearpin ...                      also say whether it was quick
//	watch                                   switch on the watch for automatic failover
//	auto KEY=VALUE...                       switch automatic failover on, with settings as in its JSON
//	incidents                               say what it has done, without the details
//	durable VB                              say whether a vbucket of the first bucket takes a durable write
//	buckets                                 say for each whether it serves reads and durable writes, and has a possible loss
//	usable                                  say whether clients can read all vbuckets, and check the count in the status
//	status                                  say what the status shows
//	found BUCKET NODE                       say whether the node's durable writes that were lost are back
//
// [world.use] has further steps.
func (w *world) step(line string) (outcome string) {
	w.log.Info("sim: step", "line", line)
	words := strings.Fields(line)
	m := w.machines[words[len(words)-1]]
	if words[len(words)-1] == "without-actives" {
		m = w.withoutActives()
		words[len(words)-1] = m.name
	}
	defer w.record(words[0])()
	switch words[0] {
	case "stop":
		w.stopEngine(m)
	case "kill":
		w.killEngine(m)
	case "crash":
		w.crashEngine(m)
	case "start":
		w.startEngine(m)
	case "freeze", "thaw":
		w.freeze(m, words[0] == "freeze")
	case "save":
		w.saveFiles(m)
	case "restore":
		w.replaceFiles(m, m.saved)
	case "wipe":
		w.replaceFiles(m, "")
	case "kill-agent":
		w.killAgent(m)
		w.updateIsolation(m)
	case "start-agent":
		w.startAgent(m)
	case "hang", "unhang", "drop", "mend":
		w.impair(w.wiring.dropped, words[0] == "hang" || words[0] == "drop", words[1:])
	case "slow", "fast":
		w.impair(w.wiring.slow, words[0] == "slow", words[1:])
	case "slow-sending", "fast-sending":
		w.impair(w.wiring.slowOut, words[0] == "slow-sending", words[1:])
	case "cut":
		w.split(words[1:])
	case "cuts":
		w.wiring.rejection = rejections[words[1]]
	case "join":
		w.join(words[1:])
	case "mend-network":
		w.healNetwork()
	case "latency":
		d, err := time.ParseDuration(words[1])
		require.NoError(w.t, err)
		w.net.SetLatency(d)
	case "disk-rate":
		rate, err := strconv.ParseInt(words[1], 10, 64)
		require.NoError(w.t, err)
		m.setDiskRate(rate)
	case "start-rebalance", "paused-rebalance", "start-removal", "paused-removal", "paused-graceful":
		how, kind, _ := strings.Cut(words[0], "-")
		w.launch(kind, words[1:], how == "paused")
	case "maintenance":
		w.maintain(words[1] == "on")
	case "durable":
		vb, err := strconv.Atoi(words[1])
		require.NoError(w.t, err)
		return fmt.Sprintf("durable write to vb %d: %v", vb, w.takesDurableWrite(vbucket{w.buckets[0].Name, uint16(vb)}))
	case "buckets":
		return w.describeBuckets()
	case "usable":
		unusable := w.unusable()
		assert.Len(w.t, unusable, unusableBy(w.status()), "the status has the wrong count")
		return fmt.Sprint("usable: ", len(unusable) == 0)
	case "fail-disk":
		w.failDisk(m)
	case "small-disk":
		w.shrinkDisk(m)
	case "mend-disk":
		w.healDisk(m)
	case "hang-consumers", "unhang-consumers":
		w.deafen(m, words[0] == "hang-consumers")
	case "fail-read":
		w.failRead(words[1], words[2], m)
	case "kill-in-takeover":
		w.killInTakeover(m)
	case "aim":
		w.aim(words[1], words[2], words[3:])
	case "spring":
		w.spring()
	case "losses":
		return w.possibleLosses()
	case "auto":
		w.automate(words[1:])
	case "incidents":
		return w.incidents()
	case "stop-manager":
		w.check()
		w.stopManager()
	case "halt-manager":
		w.haltManager()
	case "start-manager":
		w.startManager()
	case "wait":
		d, err := time.ParseDuration(words[1])
		require.NoError(w.t, err)
		defer w.judgeDelays()()
		w.wait(d)
	case "settle":
		w.settle()
	case "obey":
		w.obey(words[1:])
	case "clients":
		w.quiet.Store(words[1] == "off")
	case "await-rebuild":
		w.awaitRebuild()
	case "advice":
		w.startManager()
		return w.followAdvice()
	case "shearpin":
		w.startManager()
		w.check()
		return line + ": " + w.enter(words[1:])
	case "now":
		return line + ": " + w.enter(words[1:])
	case "timed":
		outcome = w.step(strings.Join(words[1:], " "))
		return fmt.Sprintf("%s, within 5 s: %v", outcome, w.took <= 5*time.Second)
	case "watch":
		require.NoError(w.t, w.manager.SetAutoFailover(w.t.Context(), rebalance.AutoFailoverSettings{
			Mode: rebalance.AutoFailoverWatch, After: 5, MaxNodes: 1,
		}))
	case "status":
		return w.describe()
	case "found":
		return w.describeRecoverable(words[1], m.name)
	default:
		return w.use(words)
	}
	return ""
}

func (w *world) withoutActives() *machine {
	i := slices.IndexFunc(w.names, func(name string) bool {
		return !slices.ContainsFunc(w.allVBuckets(), func(at vbucket) bool { return w.activeOf(at) == name })
	})
	require.GreaterOrEqual(w.t, i, 0, "each node has an active")
	return w.machines[w.names[i]]
}

// simulate tells a story to a cluster that clients write to, and returns the outcomes of its
// commands.
func simulate(t *testing.T, s shape, seed uint64, story []string, counts *counts) (outcomes []string) {
	inTime(t, func(t *testing.T) {
		w := newWorld(t, s, seed, counts)
		w.cleanSince = time.Now()
		stopWriters := w.startWriters()
		defer stopWriters()
		if !s.young {
			elapse(11 * time.Second)
		}
		awaitMeasurement := w.measureService()
		for _, line := range story {
			if outcome := w.step(line); outcome != "" {
				outcomes = append(outcomes, outcome)
			}
		}
		awaitMeasurement()
		w.recover()
		stopWriters()
		w.checkCollections()
		w.checkCopies()
		if s.verifies {
			w.checkComparison()
		}
	})
	return outcomes
}

func TestStories(t *testing.T) {
	race.Slow(t)
	t.Parallel()
	top := t
	tell := func(t *testing.T, d *datadriven.TestData) string {
		if !long.Runs(d.Cmd, "heals") {
			return d.Expected
		}
		s, seed := shape{agents: d.HasArg("agents"), young: d.HasArg("young"), sessions: d.HasArg("sessions")}, uint64(1)
		s.verifies, s.units = d.HasArg("verifies"), d.HasArg("units")
		d.ScanArgs(t, "nodes", &s.nodes)
		d.ScanArgs(t, "replicas", &s.replicas)
		d.MaybeScanArgs(t, "spares", &s.spares)
		d.MaybeScanArgs(t, "seed", &seed)
		if buckets, ok := d.Arg("buckets"); ok {
			s.declared = buckets.Vals
		}
		story, expected := strings.Split(strings.ReplaceAll(d.Input, "\n", ", "), ", "), strings.TrimSpace(d.Expected)
		top.Run(d.Cmd, func(t *testing.T) {
			t.Parallel()
			if outcomes := simulate(t, s, seed, story, new(counts)); expected != "anything" {
				assert.Equal(t, expected, strings.Join(outcomes, "\n"))
			}
		})
		return d.Expected
	}
	files, err := filepath.Glob("testdata/*")
	require.NoError(t, err)
	for _, file := range files {
		datadriven.RunTest(t, file, tell)
	}
}

// inventor makes up a story, as [randomStory] does.
type inventor func(*rand.Rand) (s shape, story []string, single bool)

func TestRandomFaults(t *testing.T) {
	race.Slow(t)
	t.Parallel()
	modes := map[*bool]inventor{
		partitions: randomPartitions, aims: randomAims, surrounded: randomSurroundings, meddles: randomMeddling, unattended: randomOutages,
	}
	maps.DeleteFunc(modes, func(chosen *bool, _ inventor) bool { return !*chosen })
	require.LessOrEqual(t, len(modes), 1, "-partitions, -aims, -surroundings, -meddles and -outages exclude each other")
	invent := randomStory
	for _, chosen := range modes {
		invent = chosen
	}
	tellRandom(t, invent)
}

func TestRandomFeatures(t *testing.T) {
	long.Only(t)
	race.Slow(t)
	t.Parallel()
	tellRandom(t, randomFeatures)
}

func TestRandomDrivers(t *testing.T) {
	long.Only(t)
	race.Slow(t)
	t.Parallel()
	tellRandom(t, randomDrivers)
}

func tellRandom(t *testing.T, invent inventor) {
	var all counts
	t.Cleanup(func() { t.Logf("%d simulations: %s", *sims, &all) })
	for i := range uint64(*sims) {
		seed := seeds.First() + i
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			rng := rand.New(rand.NewPCG(seed, 0))
			s, story, single := invent(rng)
			if s.sessions = true; *misreads {
				story, single = withFailingReads(rng, s, story), false
			}
			s.verifies = s.verifies || *verifies
			if *slowness {
				story = withSlowness(rng, s, story)
			}
			s.young = s.young || seed%3 == 0
			if s.young && slices.Contains(story[:slices.Index(story, "wait 8s")+1], "stop-manager") {
				single = false // no agent has polled the active yet, so the failover may be refused. The manual says so
			}
			defer func() {
				if t.Failed() {
					t.Logf("story %s seed=%d\n%s", s.header(), seed, strings.Join(story, ", "))
				}
			}()
			outcomes := simulate(t, s, seed, story, &all)
			t.Log("the story has ended") // results only appear after the last one, which takes hours on real engines
			if single && !t.Failed() {
				all.singles.Add(1)
				first := slices.IndexFunc(outcomes, func(outcome string) bool { return !strings.HasPrefix(outcome, "shearpin nodes add") })
				assert.Regexp(t, `^shearpin failover \w+: ok$`, outcomes[first], "after a single fault")
			}
		})
	}
}

// randomStory returns three or four faults. single means that the first is the loss of a node,
// followed by the advice of the status.
func randomStory(rng *rand.Rand) (s shape, story []string, single bool) {
	s = shape{nodes: 3 + rng.IntN(2), replicas: 1 + rng.IntN(2), agents: rng.IntN(2) == 0}
	pick := func(texts ...string) string { return texts[rng.IntN(len(texts))] }
	add := func(node, steps string) {
		story = append(story, strings.Split(strings.ReplaceAll(steps, "N", node), ", ")...)
	}
	node := func() string { return fmt.Sprint("n", rng.IntN(s.nodes)) }
	losses := []string{"kill N", "kill N, kill-agent N", "freeze N", "stop N"}
	faults := slices.Concat(losses, []string{
		"kill N, start N", "stop N, start N", "kill N, wipe N, start N", "stop N, restore N, start N", "stop-manager",
		"stop N, save N, start N, wait 3s",
	})
	if s.agents {
		faults = append(faults, "kill-agent N", "hang N")
	}
	for i := range s.nodes {
		add(fmt.Sprint("n", i), "save N")
	}
	var troubled []string
	for i := range 3 + rng.IntN(2) {
		n := node()
		troubled = append(troubled, n)
		if i == 0 && rng.IntN(3) == 0 {
			single = true
			add(n, pick(losses...)+", wait 8s, advice")
			continue
		}
		add(n, pick(faults...)+", wait "+pick("10ms", "1s", "4s", "8s", "8s", "20s"))
		add(pick(troubled...), pick(
			"wait 1ms", "wait 1ms", "advice", "advice", "advice", "shearpin failover N",
			"shearpin failover N --allow-unsafe", "start-manager",
			"start N, thaw N, unhang N, start-agent N, wait 1s",
		))
	}
	return s, append(story, "start-manager", "wait 8s", "advice"), single
}
