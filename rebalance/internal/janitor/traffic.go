package janitor

import "context"

// forgetAdmissions replaces the workers of those servers whose traffic somebody else has disabled.
// A worker remembers that its engine has admitted clients, because asking for that is expensive.
// Its successor asks again, so the run that follows enables traffic as it would after a restart.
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
