package janitor

import "context"

// forgetAdmissions replaces the bucket's worker on each server where somebody other than the
// manager has disabled traffic. A worker caches the fact that its engine admits clients, because
// asking the engine is expensive, so the old worker wouldn't notice the change. The new worker asks
// again, so the janitor run that follows enables traffic as it would after a restart.
//
// Only a run on an operator's command does this, since traffic may have been disabled on purpose.
func (p *process) forgetAdmissions(ctx context.Context, bucket string) {
	for _, node := range p.Members.Active() {
		if !p.Health.Node(node.Name).RefusesTraffic(bucket) {
			continue
		}
		if _, err := p.Workers.Renew(ctx, p.Limits.Replication.ShutTime(), bucket, node.Name); err != nil {
			p.log.Warn("worker_not_renewed", "bucket", bucket, "node", node.Name, "err", err) // the status goes on showing the problem
		}
	}
}
