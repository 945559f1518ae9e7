package supervisor

import (
	"context"

	"walrelay/config"
	"walrelay/runner/discovery"
)

// Resolved is the set of pipelines at one moment, for commands other than run.
type Resolved struct {
	Pipelines []config.Pipeline
	Missing   []config.Pipeline // their schema matches OUTBOX_TABLES, but has no table yet
	Errors    []error           // why pipelines are absent from the lists
	Problems  []error           // see discovery.Plan
	Warnings  []string
}

// Resolve replaces each template with the pipelines of its tables, and returns the selected ones.
func Resolve(ctx context.Context, all []config.Pipeline, selection string) (r Resolved) {
	var earlier []*discovery.Catalog
	for _, p := range selected(all, selection) {
		if !p.Discovers() {
			r.Pipelines = append(r.Pipelines, p)
			continue
		}

		catalog, err := scanOnce(ctx, p)
		if err != nil {
			r.Errors = append(r.Errors, p.Wrap(err))
			continue
		}

		plan := catalog.Plan(earlier)
		earlier = append(earlier, catalog)
		r.Problems = append(r.Problems, plan.Problems...)
		r.Warnings = append(r.Warnings, plan.Warnings...)

		for _, e := range append(plan.Entries, catalog.Missing()...) {
			if !config.Selects(selection, p.TablePipeline(e.Table.Name.String())) {
				continue
			}

			switch own, err := e.Pipeline(p); {
			case err != nil:
				r.Errors = append(r.Errors, err)
			case e.Table.OID == 0:
				r.Missing = append(r.Missing, own)
			default:
				r.Pipelines = append(r.Pipelines, own)
			}
		}
	}
	return r
}

// selected returns the pipelines that selection names, or the template of the table that it names.
func selected(all []config.Pipeline, selection string) (some []config.Pipeline) {
	for _, p := range all {
		if selection == "" || config.Selects(p.Name, selection) {
			some = append(some, p)
		}
	}
	return some
}

// RecordOwners stores which table each publication of the selected templates serves. It is the last
// step of walrelay migrate up, because the relay's role need not own the publications.
func RecordOwners(ctx context.Context, all []config.Pipeline, selection string) error {
	for _, p := range selected(all, selection) {
		if !p.Discovers() {
			continue
		}
		if err := recordOwners(ctx, p); err != nil {
			return p.Wrap(err)
		}
	}
	return nil
}

func recordOwners(ctx context.Context, p config.Pipeline) error {
	conn, _, err := Connect(ctx, p.Config)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)

	catalog, err := discovery.NewScanner(p).Scan(ctx, conn)
	if err != nil {
		return err
	}
	return catalog.RecordOwners(ctx, conn)
}

func scanOnce(ctx context.Context, template config.Pipeline) (*discovery.Catalog, error) {
	conn, _, err := Connect(ctx, template.Config)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	return discovery.NewScanner(template).Scan(ctx, conn)
}
