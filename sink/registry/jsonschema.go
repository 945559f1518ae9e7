package registry

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"github.com/twmb/franz-go/pkg/sr"
)

// maxSchemaDocuments bounds a schema with its transitive references.
const maxSchemaDocuments = 256

// compile builds the validator of a schema. An error that retrying cannot fix wraps ErrNoSchema.
func (c *Client) compile(ctx context.Context, subject string, root sr.SubjectSchema) (*jsonschema.Schema, error) {
	unusable := func(err error) error {
		return fmt.Errorf("%w: subject %s cannot be used for validation: %v: correct the schema, or set ROUTER_SCHEMA_CHECK=false", ErrNoSchema, subject, err)
	}
	compiler := jsonschema.NewCompiler()
	compiler.DefaultDraft(jsonschema.Draft7)         // what registries assume without $schema
	compiler.UseLoader(jsonschema.SchemeURLLoader{}) // a $ref never reads a file or another host

	type document struct {
		location *url.URL
		schema   sr.SubjectSchema
	}
	documents := []document{{&url.URL{Scheme: "registry", Host: "subjects", Path: "/" + subject}, root}}
	seen := map[string]bool{documents[0].location.String(): true}
	for i := 0; i < len(documents); i++ {
		base, err := addDocument(compiler, documents[i].location, documents[i].schema.Schema.Schema)
		if err != nil {
			return nil, unusable(err)
		}

		for _, ref := range documents[i].schema.References {
			location, err := base.Parse(ref.Name)
			if err != nil {
				return nil, unusable(err)
			}

			location.Fragment = ""
			if seen[location.String()] {
				continue
			}

			seen[location.String()] = true
			if len(seen) > maxSchemaDocuments {
				return nil, unusable(fmt.Errorf("it consists of more than %d schemas", maxSchemaDocuments))
			}

			parent := documents[i].schema.Subject
			found, err := c.fetchReference(ctx, parent, ref)
			if errors.Is(err, errNotRegistered) {
				return nil, unusable(fmt.Errorf("it references version %d of %s, which is not registered", ref.Version, inContextOf(parent, ref.Subject)))
			}
			if err != nil {
				return nil, err
			}
			documents = append(documents, document{location, found})
		}
	}

	compiled, err := compiler.Compile(documents[0].location.String())
	if err != nil {
		return nil, unusable(err)
	}

	return compiled, nil
}

// addDocument adds a schema to the compiler and returns the base URL of its references.
func addDocument(compiler *jsonschema.Compiler, location *url.URL, text string) (*url.URL, error) {
	document, err := jsonschema.UnmarshalJSON(strings.NewReader(text))
	if err != nil {
		return nil, err
	}

	if err := compiler.AddResource(location.String(), document); err != nil {
		return nil, err
	}

	object, _ := document.(map[string]any)
	id, _ := object["$id"].(string)
	return location.Parse(id)
}

// validate checks a value. The error has the JSON path and the violated keyword, but no values.
func (s *Schema) Validate(value []byte) error {
	v, err := jsonschema.UnmarshalJSON(bytes.NewReader(value))
	if err != nil {
		return err
	}

	err = s.Validator.Validate(v)
	invalid, ok := errors.AsType[*jsonschema.ValidationError](err)
	if !ok {
		return err
	}

	for len(invalid.Causes) > 0 {
		invalid = invalid.Causes[0]
	}

	return fmt.Errorf("/%s violates %s", strings.Join(invalid.InstanceLocation, "/"), strings.Join(invalid.ErrorKind.KeywordPath(), "/"))
}
