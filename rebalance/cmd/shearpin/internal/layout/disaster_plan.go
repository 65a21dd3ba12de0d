package layout

import (
	"cmp"
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
)

// Recovery is the first part of a [Change] in which only one manager's machine is left. That machine starts a new etcd by itself, and takes the
// lost nodes out of the cluster. The rest is an ordinary replacement.
//
// Three things lock the lost machines out. The engines get a new password, which stops their agents and streams. etcd gets a new CA, which stops
// their members, and keeps their managers from the store. And the cluster gets a new identity, so that agents refuse their managers.
type Recovery struct {
	// ID names the files that record the progress on the surviving manager's machine.
	ID string `json:"id"`
	// Backup is the path of a backup of the store on that machine, or empty.
	Backup string `json:"backup,omitempty"`
	// Rekeyed means that the folder has the new password and CA.
	Rekeyed bool `json:"rekeyed,omitempty"`
	// Lost is how many hosts were leaving when the recovery began. It takes their nodes out, but not those of hosts that are retired later.
	Lost int `json:"lost,omitempty"`
}

// allLost reports whether a recovery takes out all nodes that leave, so that none has to be retired.
func (ch *Change) allLost() bool { return ch.Recovery != nil && ch.Recovery.Lost == len(ch.Leaving) }

const (
	// soleMember, in the private folder, has the configurations for the time in which the survivor is the only member of etcd.
	soleMember = "alone"
	etcdData   = "/var/lib/shearpin-etcd"
)

// DeclareLost is [Cluster.Alter] for machines that have taken etcd's quorum with them. It reports whether this begins a recovery, rather than
// repeating one.
func (c *Cluster) DeclareLost(dir string, lost []string, hosts []Host, backup string) (begins bool, err error) {
	if c.Managers == 1 || c.unfinished && c.Change.IntoEtcd {
		return false, errors.New(`this cluster has only one manager: see the runbook "The only manager is lost"`)
	}
	// A new machine may take the quorum with it again before the change is finished.
	again := !c.repeats(lost, hosts, 0) && exists(dir, private, soleMember, finished)
	c.recovering = true
	if _, err := c.Alter(dir, lost, hosts, 0); err != nil {
		return false, err
	}
	if begins = c.Change.Recovery == nil || again; begins {
		if !c.unfinished || len(c.stayingManagers()) != 1 || !slices.ContainsFunc(c.Change.Leaving, func(l Leaving) bool { return l.Manager }) {
			return false, errors.New("etcd keeps its quorum without these machines: name all that are lost, or use shearpin machines replace")
		}
		c.Change.ID, c.Change.Recovery = rand.Text(), &Recovery{ID: rand.Text(), Lost: len(c.Change.Leaving)}
	}
	c.Change.Recovery.Backup = cmp.Or(backup, c.Change.Recovery.Backup)
	return begins, nil
}

// survivors returns the hosts that are neither lost nor new. The first has the manager.
func (c *Cluster) survivors() []Host {
	return slices.DeleteFunc(slices.Clone(c.Hosts), func(h Host) bool { return slices.Contains(c.Change.Joining, h.Name) })
}

func (c *Cluster) recoverStore(args string) string {
	if backup := c.Change.Recovery.Backup; backup != "" {
		args += " --backup=" + advice.Word(backup)
	}
	return "shearpin store recover " + args + " " + strings.Join(Names(c.survivors()), " ")
}

// ForecastPlan checks that a recovery is necessary and possible, and prints what it would lose. It changes nothing, and comes before [Cluster.Write].
func (c *Cluster) ForecastPlan(dir string) *Plan {
	p, manager := &Plan{}, c.Hosts[0]
	p.add(compareFolder, c.compare(dir, "", c.named(c.Change.Joining), c.Change.Leaving))
	c.requireGone(p)
	for _, h := range c.named(c.Change.Joining) {
		c.checkPackages(p, h)
		p.check("Check that "+h.Name+" is unused", on(h, `[ ! -e agent.key ] || fail "it has been set up before: reinstall it, or name it as lost"`))
	}
	for _, h := range c.survivors() {
		p.check("Check the survivor "+h.Name, on(h, "require_node; check_password"))
	}
	p.check("Find out what is left", on(manager,
		`shearpin store recover --help > /dev/null 2>&1 || fail "install the new package of Shearpin there first";`, c.recoverStore("--check "+etcdData)))
	return p
}

// requireGone stops the plan if a machine that was declared lost answers.
func (c *Cluster) requireGone(p *Plan, conditions ...Condition) {
	for _, l := range c.Change.Leaving {
		p.require("Check that the old "+l.Name+" is gone", on(l.host(), "! has_key", l.Key),
			l.Name+" is not lost: its machine answers. Start its services to keep its data, or else turn it off.",
			append(slices.Clip(conditions), Condition{locally("is_up", l.Address), "it is up"})...)
	}
}

// recovers reports whether the change is an unfinished recovery.
func (c *Cluster) recovers() bool { return c.unfinished && c.Change.Recovery != nil }

// oldEtcd is the folder in which the survivor's etcd data is set aside.
func (r *Recovery) oldEtcd() string { return etcdData + "/.lost." + r.ID }

func (c *Cluster) untouched() Condition {
	return Condition{on(c.Hosts[0], "test ! -e", c.Change.Recovery.oldEtcd()), "that is still to do"}
}

// recoverFirst adds the steps that give the cluster a leader again, if the change is an unfinished recovery.
func (c *Cluster) recoverFirst(p *Plan, dir string) {
	if !c.recovers() {
		return
	}
	manager, old := c.Hosts[0], c.Change.Recovery.oldEtcd()
	// New nodes may have the names of the lost ones, so the store must never be recovered a second time.
	pending := Condition{on(manager, "test ! -e", old+"/recovered"), "the store is not recovered yet"}
	p.add("Stop the manager and etcd on "+manager.Name+", and set etcd's data aside", on(manager,
		"stop shearpin shearpin-etcd; mkdir -p", old+".new; cd", etcdData+"; [ ! -e member ] || mv member", old+".new; mv", old+".new", old+"; sync"),
		c.untouched())
	for _, h := range c.survivors() {
		p.add("Give the engine of "+h.Name+" a new password", withFiles(dir, h,
			"replace shearpin-agent password; restart_outdated shearpin-agent; await_engine; [ ! -e second.password ] || drop_second_password"), pending)
	}
	p.add("Give etcd on "+manager.Name+" a new CA", withFiles(dir, manager, `replace "" etcd-ca.pem etcd.pem etcd.key`), pending)
	p.add("Start a new etcd on "+manager.Name+" alone", on(manager,
		"for name in cluster.yaml etcd.yaml; do shearpin relist --managers $files/$name $name; done; start shearpin-etcd; await_etcd").with(privatePath(dir, soleMember)), pending)
	p.add("Recover the store, and fail the lost nodes over", on(manager, c.recoverStore(old)+"; touch", old+"/recovered; sync"), pending)
	p.add("Start the manager on "+manager.Name, on(manager, "start shearpin; shearpin wait --idle > /dev/null"))
	p.add("Record that the cluster has a leader again", locally("touch", privatePath(dir, soleMember+"/"+finished)))
}

// concludeRecovery replaces the notes of an ordinary replacement, and shows the loss at the end.
func (c *Cluster) concludeRecovery(p *Plan) {
	p.add("Show what was lost", onManager("shearpin status"))
	p.Notes = []string{
		"By going on, you confirm that these machines are off, and that you will erase their disks before they start again: " + leavingNames(c.Change.Leaving) + ".",
		"Their data can't be brought back afterwards. The recovered cluster refuses them, but can't stop them: two of them can form the old cluster",
		"again, and serve clients that reach them. Those clients' writes are lost. For 30 days, status reports a lost machine that answers.",
	}
	if len(c.Hosts) == 1 {
		p.Notes = append(p.Notes, "warning: with one node, durable writes to buckets with replicas fail until you add a machine.")
	}
}

// rekey replaces the engines' password and etcd's CA in the folder, once for each recovery. [Cluster.Write] then creates the files that it deletes.
func (c *Cluster) rekey(dir string) error {
	if c.Change == nil || c.Change.Recovery == nil || c.Change.Recovery.Rekeyed {
		return nil
	}
	privateDir := filepath.Join(dir, private)
	draft := filepath.Join(privateDir, soleMember)
	if err := os.RemoveAll(draft); err != nil {
		return err
	}
	if _, err := transport.Issue(draft, transport.Pairs{}); err != nil {
		return err
	}
	errs := []error{write(filepath.Join(privateDir, "password"), []byte(rand.Text()+"\n"), 0o600), os.RemoveAll(filepath.Join(privateDir, nextSecrets, "password"))}
	for _, name := range []string{"etcd/ca.key", "etcd/ca.pem", nextCAs + "/etcd/ca.key", nextCAs + "/etcd/ca.pem", bothCAs + "/etcd-ca.pem", newCAs + "/etcd-ca.pem"} {
		if info, err := os.Stat(filepath.Join(privateDir, name)); err == nil { // most only exist while the CAs are being replaced
			errs = append(errs, copyFile(filepath.Join(draft, "ca"+filepath.Ext(name)), filepath.Join(privateDir, name), info.Mode()))
		}
	}
	stale := []string{private + "/" + soleMember + "/ca.key"}
	for _, name := range Names(c.Hosts) {
		stale = append(stale, name+"/password", name+"/etcd.key", private+"/etcd/etcd-"+name+".pem", private+"/etcd/etcd-"+name+".key")
	}
	for _, name := range stale {
		errs = append(errs, os.RemoveAll(filepath.Join(dir, name)))
	}
	single := *c
	single.Hosts = c.Hosts[:1]
	for _, name := range []string{"cluster.yaml", "etcd.yaml"} {
		text, err := single.render(name, c.Hosts[0])
		errs = append(errs, err, write(filepath.Join(draft, name), text, shared))
	}
	c.Change.Recovery.Rekeyed = true // Write only stores this if it succeeds
	return errors.Join(errs...)
}
