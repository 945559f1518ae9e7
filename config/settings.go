package config

import (
	"reflect"
	"slices"
	"strings"
	"sync"
)

// Setting is one environment variable, as defined by its struct tags.
type Setting struct {
	Name     string
	Default  string
	Doc      string
	Group    string // field of Config that it belongs to
	Required bool
	Secret   bool // never printed; may be read from NAME_FILE

	kind       reflect.Type
	letterCase string // "lower" or "upper" for a case-insensitive value
	examples   string // valid durations, if short ones are not
	isSize     bool   // an integer field that counts bytes, and so accepts the units of size.Bytes
	index      []int  // field index path in Config
}

// Settings lists every variable in the order of Config.
func Settings() []Setting { return slices.Clone(settings()) }

var settings = sync.OnceValue(func() (all []Setting) {
	root := reflect.TypeFor[Config]()
	for i := range root.NumField() {
		all = appendSettings(all, root.Field(i).Type, root.Field(i).Name, root.Field(i).Tag.Get("envPrefix"), []int{i})
	}
	return all
})

func appendSettings(all []Setting, t reflect.Type, group, prefix string, parent []int) []Setting {
	for i := range t.NumField() {
		f := t.Field(i)
		index := append(slices.Clone(parent), i)
		tag, tagged := f.Tag.Lookup("env")
		if !tagged {
			if f.Type.Kind() == reflect.Struct {
				all = appendSettings(all, f.Type, group, prefix+f.Tag.Get("envPrefix"), index)
			}
			continue
		}

		name, options, _ := strings.Cut(tag, ",")
		all = append(all, Setting{
			Name: prefix + name, Default: f.Tag.Get("envDefault"), Doc: f.Tag.Get("doc"), Group: group,
			Required: f.Tag.Get("required") == "true" || strings.Contains(options, "required") || strings.Contains(options, "notEmpty"),
			Secret:   f.Tag.Get("secret") == "true", kind: f.Type, letterCase: f.Tag.Get("case"), isSize: f.Tag.Get("size") == "true", index: index,
			examples: f.Tag.Get("examples"),
		})
	}
	return all
}

// newHolder returns a pointer to a struct whose only field is this setting.
func (s Setting) newHolder() any {
	field := reflect.StructField{Name: "Value", Type: s.kind, Tag: reflect.StructTag(`env:"` + s.Name + `"`)}
	return reflect.New(reflect.StructOf([]reflect.StructField{field})).Interface()
}
