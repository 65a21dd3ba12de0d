package supervisor

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/actors"
)

// storyGenerator generates a story: a tree, and then one event after the other, each fitting the
// tree's current state.
type storyGenerator struct {
	rng   *rand.Rand
	plain bool // nothing with an ambiguous order, so that naiveWorld can play it
	calls int
	added int
	ids   map[string][]string // of present and past children, by the supervisor's path
	nodes map[string]*node
	// children names the processes that are or were children of a process, the youngest last.
	children func(label string) []string
}

func newTeller(seed uint64, plain bool) *storyGenerator {
	return &storyGenerator{
		rng: rand.New(rand.NewPCG(seed, 1)), plain: plain, ids: map[string][]string{}, nodes: map[string]*node{},
	}
}

func (g *storyGenerator) chance(percent int) bool { return g.rng.IntN(100) < percent }

// among picks one of several; list something twice to make it more likely.
func among[T any](g *storyGenerator, of ...T) T { return of[g.rng.IntN(len(of))] }

const maxDepth = 3

// tree invents a tree, and the outcomes of its first starts.
func (g *storyGenerator) tree() (root *node, plan []op) {
	root = &node{path: "r", child: ChildSpec{ID: "r"}}
	g.nodes[root.path] = root
	g.fill(root, 1, &plan)
	return root, plan
}

// fill makes n a supervisor.
func (g *storyGenerator) fill(n *node, depth int, plan *[]op) {
	n.child.Type = TypeSupervisor
	n.sup = &Spec{
		Strategy:     among(g, OneForOne, OneForAll, RestForOne, SimpleOneForOne),
		Intensity:    among(g, Never, 0, 2, 2, 3, 5),
		Period:       among(g, 0, time.Second, 10*time.Second),
		AutoShutdown: among(g, AutoShutdownNever, AutoShutdownNever, AnySignificant, AllSignificant),
	}
	if g.chance(30) {
		n.sup.Backoff = Backoff{Min: among(g, 250*time.Millisecond, 900*time.Millisecond), Max: among(g, 0, 1600*time.Millisecond)}
	}
	if depth == 1 { // the stories would be short
		n.sup.Strategy = among(g, OneForOne, OneForOne, OneForAll, RestForOne)
		n.sup.Intensity = among(g, 0, 3, 5, 10)
		n.sup.AutoShutdown = among(g, AutoShutdownNever, AutoShutdownNever, AutoShutdownNever, AnySignificant, AllSignificant)
	}
	if n.isDynamic() {
		n.sup.AutoShutdown = AutoShutdownNever
		n.children = []*node{g.child(n, "w", depth+1, plan)}
		return
	}
	for i := range 1 + g.rng.IntN(4) {
		n.children = append(n.children, g.child(n, fmt.Sprintf("%c", 'a'+i), depth+1, plan))
	}
}

// rules invents a child's spec.
func (g *storyGenerator) rules(parent *node, id string) *node {
	n := &node{path: parent.path + "/" + id}
	n.child = ChildSpec{
		ID:       id,
		Restart:  among(g, Permanent, Permanent, Transient, Temporary),
		Shutdown: among(g, 0, 0, BrutalKill, After(time.Second), After(3*time.Second), Infinity),
	}
	if parent.sup.AutoShutdown != AutoShutdownNever {
		n.child.Restart = among(g, Permanent, Transient, Transient, Temporary)
		n.child.Significant = n.child.Restart != Permanent && g.chance(70)
	}
	return n
}

// child invents a child of a supervisor.
func (g *storyGenerator) child(parent *node, id string, depth int, plan *[]op) *node {
	n := g.rules(parent, id)
	if depth <= maxDepth && g.chance(35) {
		g.fill(n, depth, plan)
		n.child.Shutdown = among(g, 0, 0, 0, Infinity, BrutalKill)
		if !g.plain && g.chance(20) {
			n.child.Shutdown = After(1500 * time.Millisecond)
		}
		return g.know(parent, n)
	}
	n.named = !g.plain && g.chance(30)
	usual := behaviour{trap: g.chance(50)}
	if usual.trap || !g.plain {
		g.slow(n, &usual)
	}
	*plan = append(*plan, op{kind: opUsual, path: n.path, plan: []behaviour{usual}})
	if g.chance(8) {
		*plan = append(*plan, op{kind: opPlan, path: n.path, plan: []behaviour{g.start(n)}})
	}
	return g.know(parent, n)
}

// slow invents how a worker stops.
func (g *storyGenerator) slow(n *node, b *behaviour) {
	if !b.trap || g.chance(60) {
		return
	}
	b.stop = among(g, stopLate, stopLate, stopStuck, stopOther, stopNever)
	b.stopDelay = among(g, 300*time.Millisecond, 700*time.Millisecond, 2*time.Second, 4*time.Second)
	if g.plain && b.stop == stopNever && (n.child.Shutdown == Infinity || n.child.Shutdown == BrutalKill) {
		b.stop = stopLate // otherwise the tree would never become idle
	}
}

// start invents an unusual start.
func (g *storyGenerator) start(n *node) behaviour {
	b := behaviour{start: among(g,
		initFails, initFails, initFails, initIgnores, initIgnores, initPanics,
		funcFails, funcFails, funcIgnores, funcPanics, funcNil, funcTaken, funcBoth, funcOwn, funcOther, startOK, startOK)}
	if b.start == startOK || g.chance(20) {
		b.trap = g.chance(50)
		b.initDelay = among(g, 400*time.Millisecond, 1100*time.Millisecond)
		b.initLimit = among(g, 0, 0, time.Second)
		g.slow(n, &b)
	}
	if b.start == startOK && !g.plain && g.chance(40) {
		b.initDelay = 0
		b.instant = g.reason()
	}
	return b
}

func (g *storyGenerator) know(parent, n *node) *node {
	g.ids[parent.path] = append(g.ids[parent.path], n.child.ID)
	g.nodes[n.path] = n
	return n
}

// reason invents a reason to die of. A worker that panics makes its own.
func (g *storyGenerator) reason() error {
	return among(g, errBoomed, errBoomed, errBoomed, actors.Normal, actors.Normal, actors.Shutdown, errDetailed, errPanics, actors.Killed)
}

// signal invents the reason of an exit signal.
func (g *storyGenerator) signal() error {
	return among(g, errBoomed, errBoomed, actors.Normal, actors.Shutdown, errDetailed)
}

func (g *storyGenerator) call(o op) op {
	g.calls++
	o.call = g.calls
	return o
}

// cast are the processes that an event may target. There is always a supervisor.
type cast struct{ workers, sups []string }

// next generates the next event for one of the living processes.
func (g *storyGenerator) next(c cast) []op {
	if len(c.workers) > 0 {
		worker := among(g, c.workers...)
		switch p := g.rng.IntN(100); {
		case p < 24:
			return []op{{kind: opDie, target: worker, reason: g.reason()}}
		case p < 30:
			return []op{{kind: opKill, target: worker}}
		case p < 33:
			return []op{{kind: opExit, target: worker, reason: g.signal()}}
		case p < 36:
			return []op{g.call(op{kind: opStop, target: worker, reason: g.signal()})}
		case p < 38:
			return []op{{kind: opUnlink, target: worker}}
		case p < 40:
			return []op{{kind: opSignal, target: worker, reason: g.signal()}}
		case p < 52:
			return g.plans(pathOf(worker))
		}
	}
	sup := among(g, c.sups...)
	if p := g.rng.IntN(100); p < 25 && (sup != c.sups[0] || g.chance(10)) {
		switch {
		case p < 10:
			return []op{{kind: opKill, target: sup}}
		case p < 14:
			return []op{{kind: opExit, target: sup, reason: g.signal()}}
		case p < 20:
			return []op{g.call(op{kind: opStop, target: sup, reason: g.signal()})}
		default:
			return g.plans(pathOf(sup))
		}
	}
	return g.admin(sup)
}

// plans invents the outcomes of a child's next starts.
func (g *storyGenerator) plans(path string) []op {
	n := g.nodes[path]
	if n.sup == nil && g.chance(30) {
		usual := behaviour{trap: g.chance(50)}
		g.slow(n, &usual)
		return []op{{kind: opUsual, path: path, plan: []behaviour{usual}}}
	}
	o := op{kind: opPlan, path: path}
	for range 1 + g.rng.IntN(4) {
		o.plan = append(o.plan, g.start(n))
	}
	return []op{o}
}

// admin invents a child administration call.
func (g *storyGenerator) admin(sup string) []op {
	path := pathOf(sup)
	id := "nobody"
	if ids := g.ids[path]; len(ids) > 0 && !g.chance(5) {
		id = among(g, ids...)
	}
	dynamic := g.nodes[path].isDynamic()
	if g.chance(8) {
		dynamic = !dynamic // it is refused
	}
	p := g.rng.IntN(100)
	if dynamic {
		switch child := g.familiar(sup); {
		case p < 60 || child == "":
			return g.isDynamic(sup, id)
		case p < 80:
			return []op{g.call(op{kind: opTermPID, target: sup, child: child})}
		default:
			return []op{g.call(op{kind: among(g, opWhichPID, opWhichPID, opSpecPID), target: sup, child: child})}
		}
	}
	switch {
	case p < 30:
		return g.addition(sup, id)
	case p < 55:
		return []op{g.call(op{kind: opTerm, target: sup, id: id})}
	case p < 80:
		return []op{g.call(op{kind: opRestart, target: sup, id: id})}
	case p < 93:
		return []op{g.call(op{kind: opDelete, target: sup, id: id})}
	default:
		return []op{g.call(op{kind: among(g, opWhich, opSpec), target: sup, id: id})}
	}
}

// question invents a query about a child.
func (g *storyGenerator) question(sup string) op {
	if g.nodes[pathOf(sup)].isDynamic() {
		return g.call(op{kind: among(g, opWhichPID, opWhichPID, opSpecPID), target: sup, child: g.familiar(sup)})
	}
	return g.call(op{kind: among(g, opWhich, opSpec), target: sup, id: among(g, g.ids[pathOf(sup)]...)})
}

// familiar names a process that is or was a child of a supervisor, or an unrelated one.
func (g *storyGenerator) familiar(sup string) string {
	if children := g.children(sup); len(children) > 0 && !g.chance(5) {
		return children[len(children)-1-g.rng.IntN(min(len(children), 6))]
	}
	return sup
}

// isDynamic invents a StartChildWith, for a new child or with an argument used before.
func (g *storyGenerator) isDynamic(sup, arg string) (ops []op) {
	parent := g.nodes[pathOf(sup)]
	if g.chance(70) {
		g.added++
		arg = fmt.Sprintf("d%d", g.added)
	}
	if parent.isDynamic() && g.nodes[parent.path+"/"+arg] == nil {
		n := parent.children[0].as(arg)
		g.know(parent, n)
		g.settle(n)
		if n.sup == nil {
			usual := behaviour{trap: g.chance(50)}
			g.slow(n, &usual)
			ops = []op{{kind: opUsual, path: n.path, plan: []behaviour{usual}}}
		}
		if g.chance(20) {
			ops = append(ops, op{kind: opPlan, path: n.path, plan: []behaviour{g.start(n)}})
		}
	}
	return append(ops, g.call(op{kind: opStartWith, target: sup, id: arg}))
}

// populate generates the first children of a supervisor that has none.
func (g *storyGenerator) populate(sup string) (ops []op) {
	for range 1 + g.rng.IntN(4) {
		ops = append(ops, g.isDynamic(sup, "first")...)
	}
	return ops
}

// settle registers everything below a copy of a template.
func (g *storyGenerator) settle(n *node) {
	for _, c := range n.children {
		g.know(n, c)
		g.settle(c)
	}
}

// addition invents a StartChild, for a new child or under an id that is or was in use.
func (g *storyGenerator) addition(sup, id string) (ops []op) {
	path := pathOf(sup)
	if g.chance(5) {
		faulty := ChildSpec{ID: id, Restart: Permanent, Significant: g.chance(50)}
		return []op{g.call(op{kind: opFaulty, target: sup, node: &node{path: path + "/?", child: faulty}})}
	}
	if g.chance(60) {
		g.added++
		id = fmt.Sprintf("x%d", g.added)
	}
	parent := g.nodes[path]
	n := g.rules(parent, id)
	known := g.nodes[n.path]
	switch {
	case parent.isDynamic(): // it is refused
	case known != nil:
		// The spec may change, but a path always has the same kind of process.
		n.sup, n.children, n.child.Type = known.sup, known.children, known.child.Type
		n.child.Shutdown, n.named = known.child.Shutdown, known.named
	default:
		n = g.child(parent, id, strings.Count(path, "/")+2, &ops)
	}
	return append(ops, g.call(op{kind: opStart, target: sup, node: n}))
}

// commotion generates several events that reach one supervisor at the same moment, in this order.
// living are its children.
func (g *storyGenerator) commotion(sup string, living []string) (ops []op) {
	if g.plain {
		// Queries are answered at once, and the answer depends on how far the supervisor has got.
		defer func() {
			ops = slices.DeleteFunc(ops, func(o op) bool {
				return slices.Contains([]opKind{opWhich, opWhichPID, opSpec, opSpecPID}, o.kind)
			})
		}()
	}
	for range 2 + g.rng.IntN(3) {
		if len(living) == 0 || g.chance(40) {
			ops = append(ops, g.admin(sup)...)
			continue
		}
		i := g.rng.IntN(len(living))
		child := living[i]
		living = append(living[:i:i], living[i+1:]...)
		if g.chance(40) {
			o := op{kind: opPlan, path: pathOf(child)}
			for range 1 + g.rng.IntN(3) {
				o.plan = append(o.plan, behaviour{start: among(g, initFails, funcFails, initIgnores, initPanics, startOK)})
			}
			ops = append(ops, o)
		}
		o := op{kind: opKill, target: child}
		if g.chance(30) {
			o = op{kind: opExit, target: child, reason: g.signal()} // some ignore it
		}
		ops = append(ops, o)
		for range g.rng.IntN(3) {
			ops = append(ops, g.about(sup, child)...)
		}
	}
	return ops
}

// about generates a call about a child that has just been killed.
func (g *storyGenerator) about(sup, child string) []op {
	id := g.nodes[pathOf(child)].child.ID
	if g.nodes[pathOf(sup)].isDynamic() {
		return []op{g.call(op{kind: among(g, opTermPID, opWhichPID), target: sup, child: child})}
	}
	switch kind := among(g, opTerm, opRestart, opRestart, opDelete, opWhich, opStart); kind {
	case opStart:
		return g.addition(sup, id)
	default:
		return []op{g.call(op{kind: kind, target: sup, id: id})}
	}
}

// pathOf is the path of the child that a process is an incarnation of.
func pathOf(label string) string {
	path, _, _ := strings.Cut(label, "#")
	return path
}
