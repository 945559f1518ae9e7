package serde

import (
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/bufbuild/protocompile"
	"github.com/bufbuild/protocompile/linker"
	"github.com/bufbuild/protocompile/options"
	"github.com/bufbuild/protocompile/parser"
	"github.com/bufbuild/protocompile/reporter"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
)

const rootFile = "(schema)"

// standardImports provides google/protobuf/* and nothing else.
var standardImports = protocompile.WithStandardImports(protocompile.ResolverFunc(func(string) (protocompile.SearchResult, error) {
	return protocompile.SearchResult{}, fs.ErrNotExist
}))

// protoLinker compiles files without protoc's final validation, which registries do not apply. It
// never reads a file.
type protoLinker struct {
	sources map[string]string
	linked  map[string]linker.File // nil while the file's imports are being linked
	missing []string               // imports that were replaced with an empty file
}

// linkProto compiles a schema with its imports.
func linkProto(schema string, references []Source) (linker.File, error) {
	l := protoLinker{sources: map[string]string{}, linked: map[string]linker.File{}}
	for name, text := range builtinImports {
		l.sources[name] = fmt.Sprintf(`syntax = "proto3"; package %s; %s`, strings.ReplaceAll(path.Dir(name), "/", "."), text)
	}

	for _, ref := range references {
		l.sources[ref.Name] = ref.Text
	}

	known := slices.Sorted(maps.Keys(l.sources))
	for _, name := range wellKnownImports {
		known = append(known, "google/protobuf/"+name+".proto")
	}

	file, err := l.link(rootFile, schema, nil)
	if err == nil {
		return file, nil
	}
	if len(l.missing) > 0 {
		err = fmt.Errorf("%w (import %q is not a registered reference)", err, l.missing[0])
	}

	// Confluent's registry resolves a type in any file that it knows, even without an import.
	if file, retryErr := l.link(rootFile, schema, known); retryErr == nil {
		return file, nil
	}

	return nil, err
}

// link compiles one file as if it also imported the implicit ones.
func (l *protoLinker) link(name, text string, implicit []string) (linker.File, error) {
	file, err := parseProto(name, text)
	if err != nil {
		return nil, err
	}

	relax(file)
	for _, name := range implicit {
		if !slices.Contains(file.Dependency, name) {
			file.Dependency = append(file.Dependency, name)
		}
	}

	var imports linker.Files
	for _, name := range file.Dependency {
		imported, err := l.load(name)
		if err != nil {
			return nil, err
		}
		imports = append(imports, imported)
	}

	handler := reporter.NewHandler(nil)
	linked, err := linker.Link(parser.ResultWithoutAST(file), imports, nil, handler)
	if err != nil {
		return nil, err
	}

	_, err = options.InterpretOptions(linked, handler)
	return linked, err
}

// load returns an imported file. An unknown one is empty, as in the registry: an import that only
// provides options needs no reference.
func (l *protoLinker) load(name string) (linker.File, error) {
	if file, started := l.linked[name]; file != nil {
		return file, nil
	} else if started {
		return nil, fmt.Errorf("%q imports itself", name)
	}

	text, ok := l.sources[name]
	if !ok {
		if standard, err := standardImports.FindFileByPath(name); err == nil {
			return linker.NewFileRecursive(standard.Desc)
		}
		l.missing = append(l.missing, name)
	}

	l.linked[name] = nil
	file, err := l.link(name, text, nil)
	if err != nil {
		return nil, err
	}

	l.linked[name] = file
	return file, nil
}

// parseProto accepts source text, or the base64 file descriptor that some clients register.
func parseProto(name, text string) (*descriptorpb.FileDescriptorProto, error) {
	if serialized, err := base64.StdEncoding.DecodeString(text); err == nil {
		file := &descriptorpb.FileDescriptorProto{}
		err := proto.Unmarshal(serialized, file)
		file.Name = &name
		return file, err
	}

	handler := reporter.NewHandler(nil)
	tree, err := parser.Parse(name, strings.NewReader(text), handler)
	if err != nil {
		return nil, err
	}

	// The registry has validated the file, and the parser's validation rejects explicit map entries.
	parsed, err := parser.ResultFromAST(tree, false, handler)
	if err != nil {
		return nil, err
	}

	file := parsed.FileDescriptorProto()
	file.MessageType = normalizeMapEntries(file.MessageType)
	return file, nil
}

// normalizeMapEntries moves the entry messages that map fields generate to the end, because message
// indexes count only those declared in the text. It also applies "option map_entry = true", which
// occurs in text that a registry has generated from a descriptor.
func normalizeMapEntries(messages []*descriptorpb.DescriptorProto) []*descriptorpb.DescriptorProto {
	var declared, generated []*descriptorpb.DescriptorProto
	for _, m := range messages {
		if m.GetOptions().GetMapEntry() {
			generated = append(generated, m)
			continue
		}

		for _, option := range m.GetOptions().GetUninterpretedOption() {
			if name := option.Name[0]; name.GetNamePart() == "map_entry" && !name.GetIsExtension() {
				m.Options = &descriptorpb.MessageOptions{MapEntry: new(option.GetIdentifierValue() == "true")}
			}
		}

		m.NestedType = normalizeMapEntries(m.NestedType)
		declared = append(declared, m)
	}
	return append(declared, generated...)
}

// findMessage resolves a full or package-relative name. An empty name means the first message.
func findMessage(file linker.File, name string) (protoreflect.MessageDescriptor, error) {
	// A file that only re-exports another stands for it, and the message indexes are that file's.
	if imports := file.Imports(); file.Messages().Len()+file.Enums().Len() == 0 && imports.Len() == 1 && imports.Get(0).IsPublic {
		file = file.FindImportByPath(imports.Get(0).Path())
	}

	if file.Messages().Len() == 0 {
		return nil, errors.New("the file defines no message")
	}
	if name == "" {
		return file.Messages().Get(0), nil
	}

	for _, full := range []string{name, string(file.Package()) + "." + name} {
		if m, ok := file.FindDescriptorByName(protoreflect.FullName(full)).(protoreflect.MessageDescriptor); ok {
			return m, nil
		}
	}

	return nil, fmt.Errorf("the file defines no message %q", name)
}

// messageIndexes encodes the path to a message in its file: the length and the indexes as zigzag
// varints, or a single zero for the first message.
func messageIndexes(m protoreflect.Descriptor) []byte {
	var indexes []int64
	for ; m.Parent() != nil; m = m.Parent() {
		indexes = append(indexes, int64(m.Index()))
	}

	if slices.Equal(indexes, []int64{0}) {
		return []byte{0}
	}

	encoded := binary.AppendVarint(nil, int64(len(indexes)))
	for _, index := range slices.Backward(indexes) {
		encoded = binary.AppendVarint(encoded, index)
	}

	return encoded
}
