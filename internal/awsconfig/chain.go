// Package awsconfig finds the AWS credentials and region for IAM authentication to MSK and RDS.
package awsconfig

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
)

const (
	timeout = 30 * time.Second

	// A signature expires with its credentials, so they are renewed this long in advance.
	expiryWindow = 2 * time.Minute
)

// Remedy is the fix for an error of Retrieve.
const Remedy = "give the relay AWS credentials: a role of its instance, task or service account, " +
	"AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE; and AWS_REGION"

// Chain wraps the SDK's default chain (environment, web identity, shared files, container, instance
// role), which caches and renews credentials. It is loaded on first use, so that its errors are
// reported as authentication failures. The zero value is ready for concurrent use.
type Chain struct {
	mu struct {
		sync.Mutex
		config *aws.Config
	}
}

func (c *Chain) load(ctx context.Context) (*aws.Config, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.mu.config == nil {
		cfg, err := config.LoadDefaultConfig(ctx,
			config.WithCredentialsCacheOptions(func(o *aws.CredentialsCacheOptions) { o.ExpiryWindow = expiryWindow }),
			config.WithHTTPClient(awshttp.NewBuildableClient().WithTransportOptions(func(t *http.Transport) { t.DisableKeepAlives = true })))
		if err != nil {
			return nil, fmt.Errorf("read the AWS configuration: %w", err)
		}
		c.mu.config = &cfg
	}

	return c.mu.config, nil
}

// Retrieve implements aws.CredentialsProvider.
func (c *Chain) Retrieve(ctx context.Context) (aws.Credentials, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	cfg, err := c.load(ctx)
	if err != nil {
		return aws.Credentials{}, err
	}

	found, err := cfg.Credentials.Retrieve(ctx)
	if err != nil {
		return aws.Credentials{}, fmt.Errorf("find AWS credentials: %w", err)
	}
	return found, nil
}

// Region returns the region of the environment or profile, or "" if there is none.
func (c *Chain) Region(ctx context.Context) (string, error) {
	cfg, err := c.load(ctx)
	if err != nil {
		return "", err
	}
	return cfg.Region, nil
}
