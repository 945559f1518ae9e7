// Package rotation defines how long the relay waits for a changed password or certificate, for PostgreSQL and Kafka alike.
package rotation

import "time"

// GracePeriod is how long authentication failures are retried after an earlier success. A secret can reach the relay's file
// minutes after it was changed on the server, because Kubernetes updates mounted secrets only periodically.
const GracePeriod = 5 * time.Minute
