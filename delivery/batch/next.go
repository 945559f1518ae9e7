package batch

import (
	"cmp"
	"context"
	"time"

	"walrelay/delivery"
	"walrelay/postgres/state"
)

// stuckInterval is the pause after a batch whose rows all wait for their topics. The producer's Wake
// cannot end it, because in a pool the recall of that batch signals Wake too.
const stuckInterval = 500 * time.Millisecond

// PublishNext reads, publishes and settles one batch before a session starts. It returns nil if there were no rows.
func (p *Publisher) PublishNext(stopCtx, abortCtx context.Context, filter []byte) (*Batch, error) {
	if err := p.table.Waiter.Wait(stopCtx, 0); err != nil {
		return nil, err
	}
	if err := cmp.Or(p.Conn.PingIfDue(abortCtx), stopCtx.Err()); err != nil {
		return nil, err
	}

	b, err := p.Read(abortCtx, filter)
	if err != nil {
		return nil, err
	}
	if b == nil {
		return nil, nil
	}

	p.table.Current.Store(b)
	defer p.table.Current.Store(nil)

	if err := p.Publish(stopCtx, abortCtx, b); err != nil {
		return b, err
	}
	if !b.Stuck {
		return b, nil
	}

	return b, p.table.Waiter.Wait(stopCtx, stuckInterval)
}

// YieldToPause returns ErrOperatorRequest if a batch of PublishNext was stuck or had rejected rows, and a pause or resume
// waits for the next session. It returns nil while published rows are locked, because that session could publish them again.
func (p *Publisher) YieldToPause(ctx context.Context, b *Batch) error {
	delayed := b.Stuck || b.Window.WithdrewRejected()
	if !delayed || !p.Conn.Session.HasState {
		return nil
	}

	pause, err := state.PauseOf(p.table.Marking).Read(ctx, p.Conn.Conn)
	if err != nil {
		return err
	}
	if !pause.Unacknowledged {
		return nil
	}

	if err := p.SettleAgain(ctx); err != nil {
		return err
	}
	if len(p.Unsettled) > 0 {
		return nil
	}
	return delivery.ErrOperatorRequest
}
