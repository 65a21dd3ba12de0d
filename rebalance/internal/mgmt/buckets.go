package mgmt

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/rebalance/store"
)

// bucketInfo describes a bucket in the format that clients expect. Every field without omitempty
// must be present and not null: if one is missing, the C++ SDK aborts the application. The SDKs for
// Node.js, Python, PHP and Ruby are built on that SDK.
type bucketInfo struct {
	Name     string `json:"name"`
	UUID     string `json:"uuid"`
	VBuckets int    `json:"numVBuckets,omitempty"`
	Replicas int    `json:"replicaNumber"`
	Type     string `json:"bucketType"`
	Backend  string `json:"storageBackend,omitempty"`
	Quota    struct {
		Total   uint64 `json:"ram"`
		PerNode uint64 `json:"rawRAM"`
	} `json:"quota"`
	// Stats is summed over the bucket's nodes. Nodes that don't answer are left out.
	Stats struct {
		Memory uint64 `json:"memUsed"`
	} `json:"basicStats"`
	Eviction    string `json:"evictionPolicy"`
	Conflicts   string `json:"conflictResolutionType"`
	Compression string `json:"compressionMode,omitempty"`
	Durability  string `json:"durabilityMinLevel,omitempty"`
	MaxTTL      uint64 `json:"maxTTL,omitempty"`
	// PurgeDays is how long tombstones last.
	PurgeDays float64 `json:"purgeInterval,omitempty"`
	// Controllers is always empty. It would contain the URL path for flushing the bucket, which
	// this API doesn't offer.
	Controllers  struct{}   `json:"controllers"`
	Capabilities []string   `json:"bucketCapabilities,omitempty"`
	Nodes        []nodeInfo `json:"nodes"`
}

type nodeInfo struct {
	Hostname string `json:"hostname"`
	// Status says whether the node serves clients: SDKs wait until all nodes do.
	Status   string   `json:"status"`
	Version  string   `json:"version"`
	Services []string `json:"services"`
	// Ports is empty, because clients take the ports from the map.
	Ports struct{} `json:"ports"`
}

// clientValues translates the values of the engines' settings to those that clients expect.
var clientValues = map[string]string{
	"persistent": persistent, "ephemeral": "ephemeral",
	"couchdb": "couchstore", "magma": "magma",
	"value_only": "valueOnly", "full_eviction": "fullEviction", "auto_delete": "nruEviction",
	"none": "none", "majority": "majority",
	"majority_and_persist_on_master": "majorityAndPersistActive", "persist_to_majority": "persistToMajority",
}

const persistent = "membase"

// bucket returns a bucket's settings and the state of its nodes.
func (s *Server) bucket(ctx context.Context, name string) ([]byte, error) {
	text, err := s.source.ClientMap(ctx, name)
	if err != nil {
		return nil, err
	}
	var config struct {
		UUID         string   `json:"uuid"`
		Capabilities []string `json:"bucketCapabilities"`
		VBuckets     struct {
			Replicas int               `json:"numReplicas"`
			Map      []json.RawMessage `json:"vBucketMap"`
		} `json:"vBucketServerMap"`
	}
	if err := json.Unmarshal(text, &config); err != nil {
		return nil, err
	}
	engines, err := s.source.Engines(ctx, name)
	if err != nil {
		return nil, err
	}
	info := bucketInfo{
		Name: name, UUID: config.UUID, VBuckets: len(config.VBuckets.Map),
		Replicas: config.VBuckets.Replicas, Capabilities: config.Capabilities,
	}
	for _, engine := range engines {
		info.Nodes = append(info.Nodes, engine.info())
		info.Stats.Memory += engine.Stats.Uint(stat.MemoryUsed)
		if info.Type == "" {
			info.readSettings(engine.Stats)
		}
	}
	if info.Type == "" {
		return nil, errSilent
	}
	info.Quota.Total = info.Quota.PerNode * uint64(len(engines))
	return json.Marshal(info)
}

func (e Engine) info() nodeInfo {
	status := "warmup"
	switch {
	case e.Stats == nil:
		status = "unhealthy"
	case e.Stats.AdmitsClients():
		status = "healthy"
	}
	return nodeInfo{Hostname: e.Addr, Status: status, Version: e.Stats[stat.Version], Services: []string{"kv"}}
}

// readSettings takes the settings from an engine's statistics. An engine that reports no eviction
// policy is taken to evict nothing.
func (b *bucketInfo) readSettings(stats stat.Set) {
	eviction := stats[stat.FullPolicy]
	if b.Type = clientValues[stats[stat.BucketType]]; b.Type == persistent {
		b.Backend, eviction = clientValues[stats[stat.Backend]], stats[stat.EvictionPolicy]
	}
	b.Eviction = cmp.Or(clientValues[eviction], "noEviction")
	b.Conflicts = cmp.Or(stats[stat.ConflictResolution], "seqno")
	b.Compression, b.Durability = stats[stat.Compression], clientValues[stats[stat.MinDurability]]
	b.Quota.PerNode, b.MaxTTL = stats.Uint(stat.Quota), stats.Uint(stat.MaxTTL)
	if age, _ := stats.TombstoneAge(); age > 0 && (stats.IsPersistent() || stats.IsEphemeral()) {
		b.PurgeDays = age.Seconds() / (24 * 60 * 60)
	}
}

// buckets sends the buckets that the user may read.
func (s *Server) buckets(ctx context.Context, w http.ResponseWriter, r *http.Request, _ string) {
	user, password, _ := r.BasicAuth()
	s.answer(ctx, w, "", func(ctx context.Context, _ string) ([]byte, error) {
		names, err := s.source.Buckets(ctx)
		if err != nil {
			return nil, err
		}
		all, errs := make([]json.RawMessage, len(names)), make([]error, len(names))
		var asking task.Group // concurrently, or a frozen node would delay the answer once for each bucket
		for i, name := range names {
			if errs[i] = s.logins.check(ctx, s.logins.unverified, user, password, name); errs[i] == nil {
				asking.Go(func() { all[i], errs[i] = s.bucket(ctx, name) })
			}
		}
		asking.Wait()
		// Any other error fails the request: omitting the bucket from the list would imply that it
		// doesn't exist.
		errs = slices.DeleteFunc(errs, func(err error) bool { return errors.Is(err, ErrNoAccess) || errors.Is(err, store.ErrNotFound) })
		if err := errors.Join(errs...); err != nil {
			return nil, err
		}
		return json.Marshal(slices.DeleteFunc(all, func(text json.RawMessage) bool { return text == nil }))
	})
}
