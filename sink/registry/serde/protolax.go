package serde

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/types/descriptorpb"
)

// relax removes from a file what the encoding does not depend on, and protoc would check but
// registries do not. In particular, a registry stores custom options without resolving them.
func relax(file *descriptorpb.FileDescriptorProto) {
	file.Service = nil
	if o := file.Options; o != nil {
		o.UninterpretedOption = encodingOptions(o.UninterpretedOption)
	}
	file.Extension = relaxScope(file.MessageType, file.EnumType, file.Extension)
}

// relaxScope relaxes the declarations of a file or message, and returns the extensions to keep.
func relaxScope(messages []*descriptorpb.DescriptorProto, enums []*descriptorpb.EnumDescriptorProto,
	extensions []*descriptorpb.FieldDescriptorProto) []*descriptorpb.FieldDescriptorProto {
	for _, m := range messages {
		if o := m.Options; o != nil {
			o.UninterpretedOption = encodingOptions(o.UninterpretedOption)
		}

		for _, oneof := range m.OneofDecl {
			oneof.Options = nil
		}

		for _, extensionRange := range m.ExtensionRange {
			extensionRange.Options = nil
		}

		relaxFields(m.Field)
		m.Extension = relaxScope(m.NestedType, m.EnumType, m.Extension)
	}

	for _, enum := range enums {
		if o := enum.Options; o != nil {
			o.UninterpretedOption = encodingOptions(o.UninterpretedOption)
		}
		for _, value := range enum.Value {
			value.Options = nil
		}
	}

	separateEnumValues(enums)
	relaxFields(extensions)
	return slices.DeleteFunc(extensions, func(f *descriptorpb.FieldDescriptorProto) bool {
		return strings.HasPrefix(strings.TrimPrefix(f.GetExtendee(), "."), "google.protobuf.") // declares a custom option
	})
}

func relaxFields(fields []*descriptorpb.FieldDescriptorProto) {
	for _, f := range fields {
		if o := f.Options; o != nil {
			o.UninterpretedOption = encodingOptions(o.UninterpretedOption)
		}
	}
}

// encodingOptions returns the options that affect the JSON or the binary form.
func encodingOptions(options []*descriptorpb.UninterpretedOption) []*descriptorpb.UninterpretedOption {
	return slices.DeleteFunc(options, func(o *descriptorpb.UninterpretedOption) bool {
		return len(o.Name) == 0 || slices.ContainsFunc(o.Name, (*descriptorpb.UninterpretedOption_NamePart).GetIsExtension) ||
			!slices.Contains([]string{"packed", "json_name", "features"}, o.Name[0].GetNamePart())
	})
}

// enumValueSeparator precedes the suffix that separateEnumValues adds. No identifier contains it.
const enumValueSeparator = " "

// separateEnumValues renames a value if an earlier enum in the same scope has one of that name, such
// as UNKNOWN. Java scopes a value to its enum, but the linker follows C++.
func separateEnumValues(enums []*descriptorpb.EnumDescriptorProto) {
	seen := map[string]bool{}
	for _, enum := range enums {
		for _, value := range enum.Value {
			if seen[value.GetName()] {
				value.Name = new(value.GetName() + enumValueSeparator + enum.GetName())
			}
		}
		for _, value := range enum.Value {
			seen[value.GetName()] = true
		}
	}
}
