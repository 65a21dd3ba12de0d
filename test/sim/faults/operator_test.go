package faults

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
)

// commandTimeout is far more than any command may take.
const commandTimeout = 30 * time.Minute

// status reads the status, with its warnings about changes that may be lost already.
func (w *world) status() rebalance.Status {
	status, err := w.manager.Status(w.t.Context())
	require.NoError(w.t, err)
	for _, b := range status.Buckets {
		w.checkNoFalseLoss(b)
		w.checkAlarms(b)
		for _, loss := range b.Losses {
			if !slices.ContainsFunc(w.afterwards, loss.Found.Equal) {
				w.ledger.recordWarning(b.Name, loss)
			}
		}
	}
	w.checkOneAdvice(status)
	w.checkDiagnoses(status)
	return status
}

// await waits for a condition, which it checks at intervals of step.
func (w *world) await(what string, step time.Duration, condition func() bool) {
	w.t.Helper()
	for end := time.Now().Add(3 * time.Minute); !condition(); elapse(step) {
		if time.Now().After(end) {
			require.FailNow(w.t, "waited in vain for "+what, "%s", w.statusJSON())
		}
	}
}

// check audits the ledger. Losses that no command caused are in the status before clients are
// admitted, so it is read first.
func (w *world) check() (unread []vbucket) {
	missing, unread := w.findMissing()
	if w.manager != nil {
		w.status()
	}
	w.judge(missing)
	w.checkDropped()
	return unread
}

// followAdvice enters the first command that is recommended for a vbucket that needs a decision, or
// else for the cluster. It returns the outcome.
func (w *world) followAdvice() (outcome string) {
	for range 10 {
		command := w.advisedCommand()
		if command == "" {
			return "no command is advised"
		}
		w.check()
		checkHarmless := w.probe()
		if w.advisedCommand() == command { // the audit and the probes take time, and advice is only valid for the present
			outcome = w.enter(strings.Fields(command)[1:])
			w.counts.events.add("advised: " + particulars.ReplaceAllString(command, "#") + ": " + outcome)
			checkHarmless(command)
			return command + ": " + outcome
		}
	}
	w.accusef("the advice keeps changing")
	return ""
}

// advisedCommand returns that command, or "".
func (w *world) advisedCommand() string {
	for _, a := range w.advice() {
		// The operator has no new machine, and a check changes nothing.
		if a.Command != "" && !strings.Contains(a.Command, "NAME=") && !strings.HasSuffix(a.Command, "--check") {
			return a.Command
		}
	}
	return ""
}

// advice returns the remedies for vbuckets that need a decision, and then those for the cluster.
func (w *world) advice() []rebalance.Remedy {
	status := w.status()
	var advice []rebalance.Remedy
	for _, b := range status.Buckets {
		for _, held := range b.Held {
			if held.Kind == rebalance.HeldConflict || held.Kind == rebalance.HeldOrphaned {
				explanation, err := w.manager.Explain(w.t.Context(), b.Name, held.VB)
				require.NoError(w.t, err)
				for _, finding := range explanation.Findings {
					advice = append(advice, finding.Remedies...)
				}
			}
		}
	}
	return append(advice, status.Advice...)
}

// enter runs a command line of shearpin, and returns "ok", "refused" or "failed".
func (w *world) enter(words []string) string {
	defer w.check()
	w.intervened = true
	ctx, cancel := context.WithTimeout(w.t.Context(), commandTimeout)
	defer cancel()
	var err error
	began := time.Now()
	switch flagged := strings.HasPrefix(words[len(words)-1], "--"); {
	case words[0] == "failover" && words[1] == "--graceful":
		err = w.complete("graceful", words[2:])
	case words[0] == "failover" && flagged:
		err = w.failOverUnsafely(ctx, words[1:len(words)-1])
	case words[0] == "failover":
		err = w.failOver(ctx, rebalance.FailoverRequest{Nodes: words[1:]})
	case words[0] == "add-back" && flagged:
		err = w.manager.AddBack(ctx, words[1], rebalance.DiscardDiverged())
	case words[0] == "add-back":
		err = w.manager.AddBack(ctx, words[1])
	case words[0] == "promote":
		vb, _ := strconv.Atoi(words[2])
		w.ledger.recordWarningForAll(words[1], uint16(vb)) // the advice warns that changes which only the other copies have are lost
		err = w.manager.Promote(ctx, words[1], uint16(vb), words[3])
	case words[0] == "promote-kept":
		err = w.promoteKept(ctx, words[1], words[2])
	case words[0] == "nodes" && words[1] == "add":
		err = w.manager.AddNode(ctx, w.node(words[2]))
	case words[0] == "nodes" && words[1] == "remove":
		err = w.manager.RemoveNodeWith(ctx, words[2], rebalance.Removal{AllowLoss: flagged})
	case words[0] == "buckets": // edit NAME --quota SIZE
		mib, unreadable := strconv.ParseInt(strings.TrimSuffix(words[4], "MiB"), 10, 64)
		require.NoError(w.t, unreadable)
		_, err = w.manager.EditBucket(ctx, words[2], rebalance.BucketEdit{QuotaBytes: new(mib << 20)})
	case words[0] == "maintenance":
		w.maintain(false)
	case words[0] == "auto-failover":
		err = w.manager.ResetAutoFailover(ctx)
	case words[0] == "stop":
		if run := w.manager.CurrentRun(); run != nil {
			err = run.Stop(ctx)
		} else {
			err = w.manager.CancelRebuild(ctx)
		}
	case words[0] == "rebalance":
		err = w.rebalance(ctx, words[1:]...)
	default:
		require.Fail(w.t, "the operator doesn't know the command", "%q", words)
	}
	w.took = time.Since(began)
	w.log.Info("sim: entered", "command", words, "err", err)
	require.NoError(w.t, ctx.Err(), "%q does not end", words)
	switch {
	case err == nil:
		return "ok"
	case errors.As(err, new(*rebalance.UnsafeFailover)):
		w.counts.refusals.Add(1)
		return "refused"
	}
	return "failed"
}

func (w *world) failOver(ctx context.Context, request rebalance.FailoverRequest) error {
	began, actives := time.Now(), map[vbucket]string{}
	for _, at := range w.allVBuckets() {
		actives[at] = w.activeOf(at)
	}
	answering := w.nodesThatAre(working, request.Nodes)
	var report *rebalance.FailoverReport
	var err error
	w.withTrap(func() { report, err = w.manager.Failover(ctx, request) })
	if err != nil {
		return err
	}
	for _, node := range request.Nodes {
		// The failover of a node that answers must lose nothing, unless the operator has allowed
		// that.
		if request.AllowUnsafe || !slices.Contains(answering, node) || !w.reaches(node) {
			w.ledger.recordFailure(node, began)
		}
		if m := w.machines[node]; !w.reaches(node) {
			m.abandoned = true
			w.isolate(m, true, began)
		}
	}
	w.counts.failovers.Add(1)
	w.hasFailedOver = w.hasFailedOver || len(w.stores) == 1
	if !request.AllowUnsafe {
		w.checkOneActive(actives)
	}
	for _, b := range report.Buckets {
		for _, loss := range b.Losses {
			w.afterwards = append(w.afterwards, loss.Found)
		}
	}
	return report.Err
}

// failOverUnsafely first reads what the failover would lose.
func (w *world) failOverUnsafely(ctx context.Context, nodes []string) error {
	request := rebalance.FailoverRequest{Nodes: nodes, AllowUnsafe: true}
	forecast, err := w.manager.CheckFailover(ctx, request)
	if err != nil {
		return err
	}
	if forecast.Err != nil {
		return forecast.Err // it doesn't say what would be lost in the vbuckets that it can't decide on
	}
	w.unsafe.Store(true)
	for _, b := range forecast.Buckets {
		w.ledger.recordWarning(b.Name, b.Losses...)
		w.ledger.recordWarningForAll(b.Name,
			slices.Concat(b.Lost, slices.Collect(maps.Keys(b.Overruled)), slices.Collect(maps.Keys(b.HalfBuilt)))...)
	}
	return w.failOver(ctx, request)
}

// promoteKept first reads which changes the promotion would lose.
func (w *world) promoteKept(ctx context.Context, bucket, node string) error {
	var question *rebalance.PromotionNotConfirmedError
	if _, err := w.manager.PromoteKept(ctx, bucket, rebalance.KeptPromotion{Node: node}); !errors.As(err, &question) {
		return err
	}
	for _, c := range question.Copies {
		w.ledger.recordWarningForAll(bucket, c.VB)
	}
	_, err := w.manager.PromoteKept(ctx, bucket, rebalance.KeptPromotion{Node: node, Confirm: true})
	return err
}

// describe sums up the status.
func (w *world) describe() string {
	status := w.status()
	var found []string
	for _, n := range status.Nodes {
		if n.Problem != "" {
			found = append(found, fmt.Sprintf("%s is %s (%s)", n.Node, n.State, n.Problem))
		}
	}
	m := status.Buckets[0].Map
	for i, count := range []int{m.OutOfSync, m.NotDurable, m.Short} {
		if count > 0 {
			found = append(found, []string{"out of sync", "no durable writes", "too few replicas"}[i])
		}
	}
	if auto := status.AutoFailover; auto != nil && auto.Decision != nil {
		found = append(found, fmt.Sprintf("would fail over %v: %s", auto.Decision.Nodes, cmp.Or(string(auto.Decision.Refused), "yes")))
	}
	if auto := status.AutoFailover; auto != nil && auto.Mode == rebalance.AutoFailoverOn {
		found = append(found, fmt.Sprintf("count %d, rebuild pending: %v", auto.Count, auto.Rebuild != nil))
	}
	for _, a := range status.Advice {
		found = append(found, "advice: "+cmp.Or(a.Command, "no command"))
	}
	return "status: " + cmp.Or(strings.Join(found, "; "), "fine")
}

// rebalance may discard diverged copies if they are in its way, as its error advises.
func (w *world) rebalance(ctx context.Context, flags ...string) error {
	request := rebalance.Request{AllowLoss: slices.Contains(flags, "--allow-loss")}
	switch {
	case len(flags) == 0, flags[0] == "--allow-loss":
	case flags[0] == "--rebuild-only":
		request.RebuildOnly = true
	case flags[0] == "--keep":
		request.Keep = strings.Split(flags[1], ",")
	default:
		request.Remove = strings.Split(flags[1], ",")
		request.Keep = w.activeExcept(request.Remove)
	}
	run, err := w.manager.Rebalance(ctx, request)
	if err != nil {
		return err
	}
	report, err := run.Wait(ctx)
	if err != nil {
		return err
	}
	for _, built := range copiesOf(report) {
		if built.Bytes > 0 {
			w.counts.files.Add(1)
		}
	}
	var diverged *rebalance.DivergedCopies
	if errors.As(report.Err, &diverged) && w.discards {
		for _, nodes := range diverged.ByVB {
			require.NoError(w.t, w.manager.AddBack(ctx, nodes[0], rebalance.DiscardDiverged()))
		}
	}
	return report.Err
}

func (w *world) activeExcept(leaving []string) (names []string) {
	for _, m := range w.status().Members {
		if m.Membership == rebalance.Active && !slices.Contains(leaving, m.Name) {
			names = append(names, m.Name)
		}
	}
	return names
}

// launch starts a "rebalance", a "removal" or a "graceful" failover. It doesn't wait for the
// outcome, and doesn't mind a refusal.
func (w *world) launch(kind string, leaving []string, paused bool) {
	run, err := w.begin(kind, leaving)
	if err == nil && paused {
		err = run.Pause(w.t.Context())
	}
	w.log.Info("sim: rebalance started", "err", err)
}

// complete is like [world.launch], but waits for the outcome.
func (w *world) complete(kind string, leaving []string) error {
	run, err := w.begin(kind, leaving)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(w.t.Context(), commandTimeout)
	defer cancel()
	report, err := run.Wait(ctx)
	require.NoError(w.t, err)
	return report.Err
}

func (w *world) begin(kind string, leaving []string) (run *rebalance.Run, err error) {
	w.intervened = true
	w.startManager()
	switch keep := w.activeExcept(leaving); kind {
	case "graceful":
		run, err = w.manager.GracefulFailover(w.t.Context(), leaving)
	case "removal":
		run, err = w.manager.Rebalance(w.t.Context(), rebalance.Request{Keep: keep, Remove: leaving})
	default:
		run, err = w.manager.Rebalance(w.t.Context(), rebalance.Request{Keep: keep})
	}
	return run, err
}

// awaitRebuild returns when automatic failover has begun to rebuild replicas, or after
// 15 s if it doesn't.
func (w *world) awaitRebuild() {
	for end := time.Now().Add(15 * time.Second); w.manager.CurrentRun() == nil && time.Now().Before(end); {
		elapse(10 * time.Millisecond)
	}
}

func (w *world) maintain(on bool) {
	w.startManager()
	if on {
		_, err := w.manager.StartMaintenance(w.t.Context(), time.Hour, "")
		require.NoError(w.t, err)
	} else if w.manager.Maintenance() != nil {
		require.NoError(w.t, w.manager.EndMaintenance(w.t.Context()))
	}
}

// recover ends all faults and follows the advice, until every document can be read and every
// vbucket takes durable writes.
func (w *world) recover() {
	w.dismissDriver()
	w.healNetwork()
	w.healSurroundings()
	w.healSlowness()
	for _, name := range w.names {
		m := w.machines[name]
		w.startEngine(m)
		w.freeze(m, false)
		w.healDisk(m)
		w.deafen(m, false)
		w.startAgent(m)
	}
	w.startManager()
	w.maintain(false)
	if run := w.manager.CurrentRun(); run != nil {
		_ = run.Resume(w.t.Context()) // it may just have ended
	}
	w.discards = true
	for range 30 {
		elapse(6 * time.Second)
		for _, n := range w.status().Nodes { // simulated agents don't measure disks, so only the operator knows that this one is repaired
			if strings.Contains(n.Reason, "add the node back once there is room") {
				w.enter([]string{"add-back", n.Node})
			}
		}
		for _, b := range w.status().Buckets { // this advice offers a choice, so it has no command
			if strings.Contains(strings.Join(b.Problems, "\n"), "Lower its tombstone age") {
				w.step("edit " + b.Name + " tombstone_age=1s")
			}
		}
		for _, r := range w.status().Returns { // the reason why this return keeps failing ends with a command
			if _, command, found := strings.Cut(r.Obstacle, "to have the next rebalance delete them: shearpin "); found {
				w.enter(strings.Fields(command))
				w.enter([]string{"rebalance"})
			}
		}
		hadFinding := w.keepCopy()
		outcome := w.followAdvice()
		if !hadFinding && outcome == "no command is advised" && len(w.check()) == 0 && w.takesDurableWrites() &&
			w.manager.CurrentRun() == nil && w.status().Returns == nil {
			// A disk that works again may still cause an automatic failover, because the engine
			// reports the error until it retries the write.
			if err := w.checkSnapshots(); !errors.Is(err, rebalance.ErrFailoverRunning) {
				require.NoError(w.t, err)
				return
			}
		}
	}
	w.t.Errorf("the advice does not lead to a working cluster: %s", w.statusJSON())
}

func (w *world) takesDurableWrites() bool {
	return !slices.ContainsFunc(w.allVBuckets(), func(at vbucket) bool { return !w.takesDurableWrite(at) })
}

func (w *world) takesDurableWrite(at vbucket) bool {
	c := w.newClient()
	defer c.close()
	return c.writesDurably(at)
}

// automate switches automatic failover on.
func (w *world) automate(pairs []string) {
	fields := []string{`"mode": "on"`}
	for _, pair := range pairs {
		key, value, _ := strings.Cut(pair, "=")
		fields = append(fields, fmt.Sprintf("%q: %s", key, value))
	}
	var settings rebalance.AutoFailoverSettings
	decoder := json.NewDecoder(strings.NewReader("{" + strings.Join(fields, ",") + "}"))
	decoder.DisallowUnknownFields()
	require.NoError(w.t, decoder.Decode(&settings))
	require.NoError(w.t, w.manager.SetAutoFailover(w.t.Context(), settings))
}

// incidents has a line for each, oldest first, with its last step up to the details.
func (w *world) incidents() string {
	var lines []string
	for _, i := range slices.Backward(w.manager.Incidents()) {
		last, _, _ := strings.Cut(strings.ReplaceAll(i.Steps[len(i.Steps)-1].Text, ". ", ":"), ":")
		if strings.HasPrefix(last, "other nodes have taken over") { // how many depends on the map
			last = "other nodes have taken over"
		}
		lines = append(lines, fmt.Sprintf("incident %v: %s", i.Nodes, last))
	}
	return cmp.Or(strings.Join(lines, "\n"), "no incidents")
}

// copiesOf returns the copies of filesBucket that a rebalance has built.
func copiesOf(report *rebalance.Report) (copies []rebalance.CopyReport) {
	for _, b := range report.Buckets {
		for _, move := range b.VBuckets {
			for _, built := range move.Copies {
				if b.Name == filesBucket && built.By != "" {
					copies = append(copies, built)
				}
			}
		}
	}
	return copies
}

// checkSnapshots asserts that one run of the janitor leaves no file in any folder of snapshots. An
// engine that was restarted after its failover can't release any, because it doesn't have the
// bucket. The error is the janitor's.
func (w *world) checkSnapshots() error {
	if _, err := w.manager.Janitor(w.t.Context()); err != nil {
		return err
	}
	for _, m := range w.machines {
		if m.starts > 1 && slices.ContainsFunc(w.buckets, func(b bucket) bool { return !slices.Contains(w.serversOf(b.Name), m.name) }) {
			continue
		}
		require.NoError(w.t, filepath.WalkDir(m.dir, func(path string, entry fs.DirEntry, err error) error {
			if strings.Contains(path, "snapshots") && err == nil {
				assert.True(w.t, entry.IsDir(), "%s is left", path)
			}
			return nil // a real engine may delete files meanwhile
		}))
	}
	return nil
}
