package demo

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/workload"
)

// Options are the flags of the demo; kong reads the tags.
type Options struct {
	Nodes      int           `default:"3" placeholder:"N" help:"Number of embedded nodes to start with (${default})."`
	Add        int           `default:"1" placeholder:"N" help:"Number of nodes to add before the rebalance (${default})."`
	Remove     int           `default:"0" placeholder:"N" help:"Number of initial nodes that the rebalance removes (${default})."`
	VBuckets   int           `name:"vbuckets" default:"1024" placeholder:"N" help:"Number of vbuckets (${default})."`
	Replicas   int           `default:"1" placeholder:"N" help:"Replicas of each vbucket (${default})."`
	Docs       int           `default:"100000" placeholder:"N" help:"Documents loaded before the rebalance (${default})."`
	ValueSize  int           `default:"256" placeholder:"BYTES" help:"Size of each value (${default})."`
	Writers    int           `default:"2" placeholder:"N" help:"Clients that keep updating documents (${default})."`
	Seed       uint64        `default:"1" placeholder:"N" help:"Random seed for the values, the write order and the vbucket map (${default})."`
	Fault      string        `default:"none" placeholder:"KIND" help:"Fault in the first rebalance: none, ${faults} (${default}). kill-node happens after the rebalance, and implies --agents."`
	FaultVB    int           `name:"fault-vb" default:"-1" placeholder:"VB" help:"The vbucket to inject the fault into; -1 picks the first suitable one (${default})."`
	AddTimeout time.Duration `default:"2s" placeholder:"T" help:"Timeout for a DCP ADD_STREAM that makes no progress (${default})."`
	Agents     bool          `help:"Run the engines, their agents and the manager as separate processes. Default: run everything in this process."`
	Managers   int           `default:"1" placeholder:"N" help:"Number of managers (${default}). Several managers need --agents and etcd."`
	Etcd       string        `placeholder:"PATH" help:"Path of the etcd binary, used with more than one manager. Default: built from this checkout."`
	Page       bool          `help:"Print a link to the manager's web page, rebalance slowly enough to watch it there, and keep the cluster until interrupted. Implies --agents."`
	Timeout    time.Duration `default:"5m" placeholder:"T" help:"Timeout for the whole run, not counting --hold (${default})."`
}

// NoFault is the default of Options.Fault.
const NoFault = "none"

// Ranges of the flags. The upper bounds are far above what one machine can run; they catch typos.
const (
	maxNodes      = 64
	maxVBuckets   = 32768 // the client's hash of a key has 15 bits
	maxReplicas   = 3
	maxDocs       = 10_000_000
	maxValueSize  = 20 << 20
	maxWriters    = 256
	maxManagers   = 9
	minAddTimeout = 100 * time.Millisecond
	minTimeout    = time.Second
	maxTimeout    = 24 * time.Hour
)

// FlagError is a bad value of a flag.
type FlagError struct {
	// Flag is the flag's name, including its dashes. Value is the text that was given, and Why says
	// what is wrong with that text.
	Flag, Value, Why string
}

func (e *FlagError) Error() string { return fmt.Sprintf("%s %s: %s", e.Flag, e.Value, e.Why) }

// FlagErrors are all bad flags, in order; never empty.
type FlagErrors []*FlagError

func (e FlagErrors) Error() string {
	texts := make([]string, len(e))
	for i, flag := range e {
		texts[i] = flag.Error()
	}
	return strings.Join(texts, "; ")
}

// Unwrap returns the individual errors, so that errors.As can find a *[FlagError] among them.
func (e FlagErrors) Unwrap() []error {
	errs := make([]error, len(e))
	for i, flag := range e {
		errs[i] = flag
	}
	return errs
}

// Faults are the names of the faults.
func Faults() []string {
	var names []string
	for _, kind := range fault.Kinds() {
		names = append(names, kind.String())
	}
	return append(names, KillAgent, KillManager, FreezeManager, KillLeader, KillNode)
}

// isManagerFault reports whether a fault hits the manager itself.
func isManagerFault(name string) bool {
	return name == KillManager || name == FreezeManager || name == KillLeader
}

// Check checks each flag, then their combinations. It returns nil or [FlagErrors].
func (o *Options) Check() error {
	found := o.ranges()
	if len(found) == 0 {
		found = o.checkCombinations()
	}
	if len(found) == 0 {
		return nil
	}
	return found
}

func (o *Options) ranges() FlagErrors {
	var found FlagErrors
	within := func(flag string, value, low, high int) { found = append(found, checkRange(flag, value, low, high)...) }
	within("--nodes", o.Nodes, 1, maxNodes)
	within("--add", o.Add, 0, maxNodes)
	within("--remove", o.Remove, 0, maxNodes)
	within("--vbuckets", o.VBuckets, 1, maxVBuckets)
	within("--replicas", o.Replicas, 0, maxReplicas)
	within("--docs", o.Docs, 1, maxDocs)
	within("--value-size", o.ValueSize, workload.MinValueSize, maxValueSize)
	within("--writers", o.Writers, 0, maxWriters)
	within("--managers", o.Managers, 1, maxManagers)
	if o.Fault != NoFault && !slices.Contains(Faults(), o.Fault) {
		found = append(found, &FlagError{
			"--fault", o.Fault,
			fmt.Sprintf("must be one of %s, %s", NoFault, strings.Join(Faults(), ", ")),
		})
	}
	within("--fault-vb", o.FaultVB, -1, maxVBuckets-1)
	return slices.Concat(found,
		checkRange("--add-timeout", o.AddTimeout, minAddTimeout, maxTimeout), checkRange("--timeout", o.Timeout, minTimeout, maxTimeout))
}

func checkRange[T int | time.Duration](flag string, value, low, high T) FlagErrors {
	if value < low || value > high {
		return FlagErrors{{flag, fmt.Sprint(value), fmt.Sprintf("must be between %v and %v", low, high)}}
	}
	return nil
}

// checkCombinations checks combinations of flags. Each flag must already be in its range.
func (o *Options) checkCombinations() FlagErrors {
	var found FlagErrors
	never := func(wrong bool, flag string, value any, why string, args ...any) {
		if wrong {
			found = append(found, &FlagError{flag, fmt.Sprint(value), fmt.Sprintf(why, args...)})
		}
	}
	never(o.Nodes+o.Add > maxNodes, "--add", o.Add, "with --nodes %d that is more than %d nodes", o.Nodes, maxNodes)
	never(o.Remove > o.Nodes, "--remove", o.Remove, "there are only --nodes %d", o.Nodes)
	never(o.Replicas >= o.Nodes, "--replicas", o.Replicas, "needs at least %d nodes, not --nodes %d", o.Replicas+1, o.Nodes)
	left := o.Nodes + o.Add - o.Remove
	never(o.Remove <= o.Nodes && o.Replicas < o.Nodes && left <= o.Replicas, "--remove", o.Remove,
		"leaves %d nodes, --replicas %d needs at least %d", left, o.Replicas, o.Replicas+1)
	never(o.Writers > o.Docs, "--writers", o.Writers, "each needs its own documents, there are only --docs %d", o.Docs)
	never(o.Managers > 1 && !o.Agents, "--managers", o.Managers, "needs --agents: otherwise there is only this process")
	never(o.Etcd != "" && o.Managers == 1, "--etcd", o.Etcd, "needs --managers: a single manager keeps its store in a file")
	never(o.AddTimeout >= o.Timeout, "--add-timeout", o.AddTimeout, "must be shorter than --timeout %v", o.Timeout)

	if o.Fault == NoFault {
		never(o.FaultVB != -1, "--fault-vb", o.FaultVB, "needs --fault")
		return found
	}
	if o.Fault == KillAgent || o.Fault == KillNode || isManagerFault(o.Fault) {
		never(!o.Agents, "--fault", o.Fault, "needs --agents: otherwise there is only this process")
		never(o.FaultVB != -1, "--fault-vb", o.FaultVB, "cannot be combined with --fault %s", o.Fault)
	}
	if o.Fault == KillNode {
		never(o.Replicas == 0, "--fault", o.Fault, "needs --replicas")
		never(left < max(3, o.Replicas+2), "--fault", o.Fault, "needs at least %d nodes after the rebalance", max(3, o.Replicas+2))
		return found
	}
	never(o.Fault == KillLeader && o.Agents && o.Managers == 1, "--fault", o.Fault, "needs --managers: no other manager could take over")
	never((o.Fault == KillManager || o.Fault == FreezeManager) && o.Managers > 1, "--fault", o.Fault,
		"is for a single manager; with --managers %d, use %s", o.Managers, KillLeader)
	never(o.FaultVB >= o.VBuckets, "--fault-vb", o.FaultVB, "there are only --vbuckets %d", o.VBuckets)
	never(o.Add == 0 && o.Remove == 0, "--fault", o.Fault, "needs --add or --remove: without either, nothing moves")
	never(o.VBuckets < o.Nodes+o.Add, "--fault", o.Fault,
		"with --vbuckets %d on %d nodes, there may be nothing to move", o.VBuckets, o.Nodes+o.Add)
	return found
}

// nodeNames are n0, n1, …, the added ones last.
func (o *Options) nodeNames() []string {
	names := make([]string, o.Nodes+o.Add)
	for i := range names {
		names[i] = fmt.Sprintf("n%d", i)
	}
	return names
}

// keptNodes returns the nodes that hold data after the rebalance: all except the last o.Remove
// initial nodes.
func (o *Options) keptNodes() []string {
	return slices.Delete(o.nodeNames(), o.Nodes-o.Remove, o.Nodes)
}

// minQuota is the smallest memory quota of the bucket on each node, in bytes.
const minQuota = 256 << 20

// quota returns the bucket's memory quota on each node, in bytes. The quota is large enough for one
// copy of every document. That is always enough, however many nodes leave and whatever a rebalance
// moves, because no node holds two copies of a vbucket.
func (o *Options) quota() int64 {
	key := workload.Content{}.Key(o.Docs)
	return max(minQuota, kvnode.QuotaFor(o.Docs, len(key)+o.ValueSize))
}

// watchableRate returns a throttle, in bytes per second, that slows the demo's rebalance down to
// about a minute, so that a person can watch it.
func (o *Options) watchableRate() int64 {
	const seconds, overhead = 60, 80
	copies := int64(o.Docs) * int64(o.Replicas+1) * int64(max(o.Add, o.Remove)) / int64(max(o.Nodes, o.Nodes+o.Add-o.Remove))
	return max(copies*int64(o.ValueSize+overhead)/seconds, 16<<10)
}
