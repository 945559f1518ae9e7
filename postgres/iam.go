package postgres

import (
	"context"
	"errors"
	"net"
	"regexp"
	"strconv"

	"github.com/aws/aws-sdk-go-v2/feature/rds/auth"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/internal/awsconfig"
)

// iamParameter selects RDS IAM authentication in DATABASE_URL. It is not sent to the server.
const iamParameter = "aws_iam"

// rdsEndpoint captures the region in the host name of an RDS instance, cluster or proxy.
var rdsEndpoint = regexp.MustCompile(`\.([a-z]{2}(?:-[a-z]+)+-\d+)\.(?:rds\.)?amazonaws\.com(?:\.cn)?$`)

// configureIAM applies iamParameter. It does no I/O.
func configureIAM(cfg *pgconn.Config) error {
	value, given := cfg.RuntimeParams[iamParameter]
	if !given {
		return nil
	}

	delete(cfg.RuntimeParams, iamParameter)
	switch enabled, err := strconv.ParseBool(value); {
	case err != nil:
		return errors.New("DATABASE_URL cannot be read: aws_iam has an invalid value: use true or false")
	case !enabled:
		return nil
	case len(Addresses(cfg)) > 1:
		return errors.New("DATABASE_URL lists several hosts, but an aws_iam token is valid for one: use the cluster endpoint")
	case cfg.TLSConfig == nil:
		return errors.New("DATABASE_URL sets aws_iam, which requires TLS: use sslmode=verify-full")
	}

	cfg.Fallbacks = nil // sslmode=prefer would send the token unencrypted on its second attempt
	chain := new(awsconfig.Chain)
	cfg.AfterNetConnect = func(ctx context.Context, cfg *pgconn.Config, conn net.Conn) (_ net.Conn, err error) {
		cfg.Password, err = iamToken(ctx, cfg, chain)
		if err != nil && ctx.Err() == nil {
			err = &FatalError{Reason: "cannot create an RDS IAM token", Remedy: awsconfig.Remedy, Err: authenticationError{err}}
		}
		return conn, err
	}

	return nil
}

// iamToken signs a token, which RDS accepts as the password for 15 minutes.
func iamToken(ctx context.Context, cfg *pgconn.Config, chain *awsconfig.Chain) (string, error) {
	region, err := chain.Region(ctx)
	if err != nil {
		return "", err
	}

	if match := rdsEndpoint.FindStringSubmatch(cfg.Host); match != nil {
		region = match[1] // the relay may run in another region than the database
	}

	if region == "" {
		return "", errors.New("the region is unknown")
	}
	return auth.BuildAuthToken(ctx, address(cfg.Host, cfg.Port), region, cfg.User, chain)
}

// iamHook returns the hook that configureIAM installs for the URL of db, or nil.
func iamHook(db *pgx.ConnConfig) connectHook {
	if cfg, err := ParseURL(db.ConnString()); err == nil {
		return cfg.AfterNetConnect
	}
	return nil
}
