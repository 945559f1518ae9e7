package debezium

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"
)

// Connector returns the properties of a connector that streams an outbox table with Debezium's
// default columns, without a snapshot. Entries in more override them.
func Connector(database, table, slot, publication string, more map[string]string) (map[string]string, error) {
	u, err := url.Parse(database)
	if err != nil {
		return nil, fmt.Errorf("read the database's URL: %w", err)
	}

	password, _ := u.User.Password()
	properties := map[string]string{
		"connector.class": "io.debezium.connector.postgresql.PostgresConnector", "tasks.max": "1", "plugin.name": "pgoutput",
		"database.hostname": u.Hostname(), "database.port": u.Port(), "database.user": u.User.Username(),
		"database.password": password, "database.dbname": u.Path[1:],
		"topic.prefix": slot, "table.include.list": table, "slot.name": slot, "publication.name": publication,
		"snapshot.mode": "no_data", "tombstones.on.delete": "false",
		"transforms": "outbox", "transforms.outbox.type": "io.debezium.transforms.outbox.EventRouter",
	}

	for name, value := range more {
		properties[name] = value
	}
	return properties, nil
}

// Put creates or updates a connector and waits until its task is running.
func (w *Worker) Put(ctx context.Context, name string, properties map[string]string) error {
	if _, err := w.call(ctx, http.MethodPut, "/connectors/"+name+"/config", properties); err != nil {
		return err
	}
	return w.await(ctx, name, "RUNNING")
}

// StopConnector requests a graceful stop without waiting for it. The offsets are retained.
func (w *Worker) StopConnector(ctx context.Context, name string) error {
	_, err := w.call(ctx, http.MethodPut, "/connectors/"+name+"/stop", nil)
	return err
}

// Delete stops and removes a connector.
func (w *Worker) Delete(ctx context.Context, name string) error {
	_, err := w.call(ctx, http.MethodDelete, "/connectors/"+name, nil)
	return err
}

type status struct {
	Connector struct{ State string }
	Tasks     []struct{ State, Trace string }
}

// await waits until the task is in that state.
func (w *Worker) await(ctx context.Context, name, state string) error {
	ctx, cancel := context.WithTimeout(ctx, startLimit)
	defer cancel()
	for {
		var s status
		text, err := w.call(ctx, http.MethodGet, "/connectors/"+name+"/status", nil)
		if err == nil {
			err = json.Unmarshal(text, &s)
		}
		if err == nil && len(s.Tasks) == 1 {
			switch s.Tasks[0].State {
			case state:
				return nil
			case "FAILED":
				return fmt.Errorf("the task of connector %s has failed: %s", name, s.Tasks[0].Trace)
			}
		}

		select {
		case <-ctx.Done():
			return fmt.Errorf("the task of connector %s is not %s: %s: %w", name, state, text, ctx.Err())
		case <-w.process.Done():
			return fmt.Errorf("the worker has ended:\n%s", w.Tail())
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// call sends a REST request. Keep-alives are disabled so that no goroutine leaks.
func (w *Worker) call(ctx context.Context, method, path string, body any) ([]byte, error) {
	text, err := json.Marshal(body)
	if err != nil {
		return nil, err
	}

	request, err := http.NewRequestWithContext(ctx, method, w.URL+path, bytes.NewReader(text))
	if err != nil {
		return nil, err
	}

	request.Header.Set("Content-Type", "application/json")
	transport := &http.Transport{DisableKeepAlives: true}
	defer transport.CloseIdleConnections()

	response, err := (&http.Client{Transport: transport}).Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()

	text, err = io.ReadAll(response.Body)
	if err == nil && response.StatusCode >= 300 {
		err = fmt.Errorf("%s %s: %s: %s", method, path, response.Status, text)
	}
	return text, err
}
