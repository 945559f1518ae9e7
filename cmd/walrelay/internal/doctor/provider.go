package doctor

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// provider is the managed service or operator that runs the server. It determines how settings are
// changed and privileges are granted; see docs/deploy/managed-services.md.
type provider string

const (
	selfHosted  provider = ""
	rds         provider = "Amazon RDS"
	aurora      provider = "Amazon Aurora"
	cloudSQL    provider = "Google Cloud SQL"
	azure       provider = "Azure Database"
	neon        provider = "Neon"
	supabase    provider = "Supabase"
	cloudNative provider = "CloudNativePG"
)

// findProvider detects the provider from its characteristic roles, functions and paths.
func findProvider(ctx context.Context, conn *pgx.Conn) (p provider, err error) {
	err = conn.QueryRow(ctx, `/* walrelay:provider */
SELECT CASE WHEN to_regproc('pg_catalog.aurora_version') IS NOT NULL THEN $1::text
            WHEN 'rds_superuser' = ANY(roles) THEN $2
            WHEN 'cloudsqlsuperuser' = ANY(roles) THEN $3
            WHEN 'azure_pg_admin' = ANY(roles) THEN $4
            WHEN 'neon_superuser' = ANY(roles) THEN $5
            WHEN 'supabase_admin' = ANY(roles) THEN $6
            WHEN current_setting('ssl_ca_file') LIKE '/controller/%' THEN $7
            ELSE '' END
FROM (SELECT array_agg(rolname::text) AS roles FROM pg_roles) r`,
		string(aurora), string(rds), string(cloudSQL), string(azure), string(neon), string(supabase), string(cloudNative)).Scan((*string)(&p))
	if err != nil {
		return selfHosted, fmt.Errorf("detect the hosting provider: %w", err)
	}
	return p, nil
}

// decoding returns the steps that enable logical decoding.
func (p provider) decoding() []Step {
	switch p {
	case rds:
		return []Step{do("set rds.logical_replication = 1 in the parameter group of the instance, and reboot it")}
	case aurora:
		return []Step{do("set rds.logical_replication = 1 in the parameter group of the cluster, and reboot the writer")}
	case cloudSQL:
		return []Step{do("set the flag cloudsql.logical_decoding = on, which restarts the instance")}
	case azure:
		return []Step{do("set the server parameter wal_level = logical, and restart the server")}
	case neon:
		return []Step{do("enable logical replication in the settings of the project, which restarts its computes")}
	}
	return p.setting("wal_level", "logical", true)
}

// setting returns the steps that change a server parameter.
func (p provider) setting(name, value string, restart bool) []Step {
	where := ""
	switch p {
	case selfHosted:
		steps := []Step{sql("ALTER SYSTEM SET %s = '%s'", name, value)}
		if restart {
			return append(steps, do("restart PostgreSQL"))
		}
		return append(steps, sql("SELECT pg_reload_conf()"))
	case rds:
		where = "in the parameter group of the instance"
	case aurora:
		where = "in the parameter group of the cluster"
	case cloudSQL:
		where = "as a flag of the instance"
	case azure:
		where = "as a server parameter"
	case cloudNative:
		where = "in postgresql.parameters of the Cluster"
	default:
		where = "in the settings of the project"
	}

	step := do("set %s = %s %s", name, value, where)
	if restart {
		step.Text += ", and restart the server"
	}

	return []Step{step}
}

// replication returns the steps that allow a role to open replication connections.
func (p provider) replication(role string) []Step {
	quoted := postgres.Ident(role)
	switch p {
	case rds, aurora:
		return []Step{sql("GRANT rds_replication TO %s", quoted)}
	case neon:
		return []Step{do("create the role with the Neon console, CLI or API, which grant REPLICATION")}
	case cloudNative:
		return []Step{do("set replication: true for role %s in managed.roles of the Cluster", role)}
	}
	return []Step{sql("ALTER ROLE %s REPLICATION", quoted)}
}
