package auth

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/sasl"
	saslaws "github.com/twmb/franz-go/pkg/sasl/aws"

	"walrelay/internal/awsconfig"
)

func mskMechanism() sasl.Mechanism {
	var credentials awsconfig.Chain
	return mskAuth{saslaws.ManagedStreamingIAM(func(ctx context.Context) (saslaws.Auth, error) {
		found, err := credentials.Retrieve(ctx)
		if err != nil {
			return saslaws.Auth{}, &tokenError{err: err, denied: ctx.Err() == nil, hint: awsconfig.Remedy}
		}
		return saslaws.Auth{AccessKey: found.AccessKeyID, SecretKey: found.SecretAccessKey, SessionToken: found.SessionToken, UserAgent: "walrelay"}, nil
	})}
}

// mskAuth adds a hint to signing errors. If credentials exist, the cause is a missing region:
// franz-go derives it from the broker's host name or from the environment.
type mskAuth struct{ sasl.Mechanism }

// Authenticate implements sasl.Mechanism.
func (a mskAuth) Authenticate(ctx context.Context, host string) (sasl.Session, []byte, error) {
	session, message, err := a.Mechanism.Authenticate(ctx, host)
	if _, known := errors.AsType[*tokenError](err); err != nil && !known {
		err = &tokenError{err: err, denied: true, hint: "set AWS_REGION to the region of the cluster"}
	}
	return session, message, err
}
