// Package reports keeps the reports of the last rebalances in the store.
package reports

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/progress"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
	"github.com/shearpin/shearpin/rebalance/store"
)

const (
	// Kept is how many reports are kept.
	Kept   = 5
	schema = 1
)

// Archive reads and writes the reports. Its methods may be called from any goroutine.
type Archive struct {
	Store store.Store
	// Recent returns the reports of this manager's own rebalances, newest first. The store may not
	// have them yet.
	Recent func() []cluster.Report

	lastStored atomic.Pointer[summary]
}

// storedReport is a report together with its error, which the report's own JSON omits.
type storedReport struct {
	Schema int            `json:"schema"`
	Report cluster.Report `json:"report"`
	Err    *errdata.Data  `json:"err,omitempty"`
}

// keyOf returns the store key of a report. Keys sort by the time at which the rebalance began.
func keyOf(r cluster.Report) record.Key {
	return record.Reports.Of(fmt.Sprintf("%020d-%s", r.Started.UnixNano(), r.ID))
}

// Save stores a report, omitting the individual moves if there are too many for the store. A
// shortened report is better than none: without a report, the next manager would assume that the
// rebalance was interrupted.
func (a *Archive) Save(ctx context.Context, report cluster.Report) error {
	put := func(report cluster.Report) error {
		stored := storedReport{Schema: schema, Report: report, Err: catalog.Errors.Encode(report.Err)}
		return record.At[storedReport](a.Store, keyOf(report)).Save(ctx, stored)
	}
	err := put(report)
	if errors.Is(err, store.ErrTooLarge) {
		err = put(progress.WithoutMoves(report))
	}
	if err != nil {
		return err
	}
	entries, err := a.entries(ctx)
	if err != nil {
		return err
	}
	for _, old := range entries[:max(len(entries)-Kept, 0)] {
		if err := a.Store.Delete(ctx, old.Key, old.Revision); err != nil && !errors.Is(err, store.ErrConflict) {
			return err
		}
	}
	return nil
}

// entries returns the stored reports, oldest first. It sorts them by their revision in the
// store, because their timestamps may come from different managers' clocks.
func (a *Archive) entries(ctx context.Context) ([]store.Entry, error) {
	entries, err := a.Store.List(ctx, record.Reports.Prefix())
	slices.SortStableFunc(entries, func(a, b store.Entry) int { return cmp.Compare(a.Revision, b.Revision) })
	return entries, err
}

// All returns the most recent reports, newest first. It combines those that this process has in
// memory with those in the store. It skips stored reports that can't be decoded.
func (a *Archive) All(ctx context.Context) ([]cluster.Report, error) {
	reports := a.Recent()
	entries, err := a.entries(ctx)
	if err != nil {
		return nil, err
	}
	for _, entry := range slices.Backward(entries) {
		report, ok := decode(entry)
		if ok && !slices.ContainsFunc(reports, func(r cluster.Report) bool { return r.ID == report.ID }) {
			reports = append(reports, report)
		}
	}
	return reports[:min(len(reports), Kept)], nil
}

func decode(entry store.Entry) (_ cluster.Report, ok bool) {
	stored, err := record.Decode[storedReport](entry.Key, entry.Value)
	if err != nil || stored.Schema != schema {
		return cluster.Report{}, false
	}
	stored.Report.Err = catalog.Errors.Decode(stored.Err)
	return stored.Report, true
}

// summary is a stored report without its moves.
type summary struct {
	revision uint64
	report   cluster.Report
}

// Last returns the newest report without its moves, or nil. Every status needs it, and a
// report may have megabytes, so it is decoded at most once.
func (a *Archive) Last(ctx context.Context) (*cluster.Report, error) {
	if own := a.Recent(); len(own) > 0 {
		return new(progress.WithoutMoves(own[0])), nil
	}
	entries, err := a.entries(ctx)
	if err != nil {
		return nil, err
	}
	for _, entry := range slices.Backward(entries) {
		if known := a.lastStored.Load(); known != nil && known.revision == entry.Revision {
			return new(known.report), nil
		}
		if report, ok := decode(entry); ok {
			report = progress.WithoutMoves(report)
			a.lastStored.Store(&summary{entry.Revision, report})
			return &report, nil
		}
	}
	return nil, nil
}
