// Command schema generates the table with which `bramble registry` decodes Kubernetes objects.
// The format is described in src/commands/registry/schema.rs. Run it in tests/oracle/kube:
//
//	go run ./schema ../../../src/commands/registry/schema.gz          updates the table
//	go run ./schema -check ../../../src/commands/registry/schema.gz   fails if the table is out of date
//
// The field names, numbers and types come, by reflection, from the Kubernetes authors' Go modules
// k8s.io/api, k8s.io/apimachinery, k8s.io/apiextensions-apiserver and k8s.io/kube-aggregator
// (Apache-2.0), at the version in go.mod. The table holds no code or comments from them.
//
// A store and its backups outlive a release of Kubernetes. So the kinds and fields that the modules
// have dropped are carried over from the existing table.
package main

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"maps"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"

	crdv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	crdv1beta1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1beta1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	builtin "k8s.io/client-go/kubernetes/scheme"
	aggregatorv1 "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1"
	aggregatorv1beta1 "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1beta1"
)

const header = "kubernetes-schema 1"

// transientGroups hold only requests and responses, which are never stored.
var transientGroups = []string{"authentication.k8s.io", "authorization.k8s.io"}

// scalarCodes maps Go's kinds to the table's type codes.
var scalarCodes = map[reflect.Kind]string{
	reflect.String: "s", reflect.Bool: "b", reflect.Int32: "i", reflect.Int64: "i", reflect.Float64: "f",
}

// customCodes maps the structs that have their own JSON encoding to the table's type codes.
var customCodes = map[string]string{
	"Time": "t", "MicroTime": "u", "Quantity": "q", "IntOrString": "o",
	"RawExtension": "j", "FieldsV1": "j", "JSON": "j",
}

// anyKind stands for the kinds that the table lacks. It becomes message 0.
type anyKind struct {
	Metadata metav1.ObjectMeta `json:"metadata,omitzero" protobuf:"bytes,1"`
}

// none is the index of a message that the existing table lacks.
const none = -1

// existingTable is the table that is being replaced.
type existingTable struct {
	// kinds maps "APIVERSION KIND" to the index of its message.
	kinds    map[string]int
	messages [][]existingField
}

// existingField is a field of an existingTable.
type existingField struct {
	number, name string
	// code is the field's TYPE, without the index of its message.
	code    string
	message int
}

func parse(text []byte) existingTable {
	head, body, _ := strings.Cut(strings.TrimPrefix(string(text), header+"\n"), "\n\n")
	parsed := existingTable{kinds: map[string]int{}}
	for line := range strings.SplitSeq(head, "\n") {
		name, index := cutIndex(line)
		parsed.kinds[strings.TrimSpace(name)] = index
	}
	for line := range strings.Lines(body) {
		var fields []existingField
		for field := range strings.FieldsSeq(line) {
			parts := strings.Split(field, ",")
			code, message := cutIndex(parts[2])
			fields = append(fields, existingField{parts[0], parts[1], code, message})
		}
		parsed.messages = append(parsed.messages, fields)
	}
	return parsed
}

// cutIndex removes the index of a message from the end of text.
func cutIndex(text string) (string, int) {
	rest := strings.TrimRight(text, "0123456789")
	index, err := strconv.Atoi(text[len(rest):])
	if err != nil {
		return text, none
	}
	return rest, index
}

// origin names the sources of a message: a struct or nil, and an existing message or none.
type origin struct {
	typ      reflect.Type
	existing int
}

// table collects one line per message. Messages with equal fields share a line.
type table struct {
	existing existingTable
	lines    []string
	byOrigin map[origin]int
	byLine   map[string]int
}

// message returns the index of a message's line, and adds the line if necessary.
func (t *table) message(from origin) int {
	if index, ok := t.byOrigin[from]; ok {
		return index
	}
	// The index is reserved first, because a message may contain itself.
	index := len(t.lines)
	t.lines = append(t.lines, "")
	t.byOrigin[from] = index
	line := strings.Join(t.fields(from), " ")
	if equal, ok := t.byLine[line]; ok && index == len(t.lines)-1 {
		t.lines, index = t.lines[:index], equal
	}
	t.lines[index], t.byLine[line], t.byOrigin[from] = line, index, index
	return index
}

// fields describes the fields of the struct, and then those that only the existing message has.
func (t *table) fields(from origin) []string {
	var fields []string
	var dropped []existingField
	if from.existing != none {
		dropped = slices.Clone(t.existing.messages[from.existing])
	}
	if from.typ != nil {
		for field := range from.typ.Fields() {
			// The type is stored in the envelope.
			if field.Type == reflect.TypeFor[metav1.TypeMeta]() {
				continue
			}
			existing := none
			hasNumber := func(old existingField) bool { return old.number == fieldNumber(from.typ, field) }
			if at := slices.IndexFunc(dropped, hasNumber); at >= 0 {
				existing = dropped[at].message
				dropped = slices.Delete(dropped, at, at+1)
			}
			fields = append(fields, t.field(from.typ, field, existing))
		}
	}
	for _, old := range dropped {
		code := old.code
		// Newer objects lack the field.
		if from.typ != nil && !strings.HasPrefix(code, "?") {
			code = "?" + code
		}
		if old.message != none {
			code += strconv.Itoa(t.message(origin{nil, old.message}))
		}
		fields = append(fields, old.number+","+old.name+","+code)
	}
	return fields
}

func fieldNumber(parent reflect.Type, field reflect.StructField) string {
	wire := strings.Split(field.Tag.Get("protobuf"), ",")
	if len(wire) < 2 {
		log.Fatalf("%v.%s has no protobuf number: %s", parent, field.Name, field.Tag)
	}
	return wire[1]
}

// field describes a field as NUMBER,NAME,TYPE.
func (t *table) field(parent reflect.Type, field reflect.StructField, existing int) string {
	options := strings.Split(field.Tag.Get("json"), ",")
	name, options := options[0], options[1:]
	if name == "-" || slices.Contains(options, "string") {
		log.Fatalf("%v.%s has unsupported tags: %s", parent, field.Name, field.Tag)
	}
	if name == "" && !field.Anonymous {
		name = field.Name
	}
	typ, prefix := field.Type, ""
	// omitempty has no effect on a struct.
	if slices.Contains(options, "omitzero") || slices.Contains(options, "omitempty") && typ.Kind() != reflect.Struct {
		prefix = "?"
	}
	switch {
	case typ.Kind() == reflect.Pointer:
		typ, prefix = typ.Elem(), prefix+"*"
	case typ.Kind() == reflect.Map && typ.Key().Kind() == reflect.String:
		typ, prefix = typ.Elem(), prefix+"{"
	case typ.Kind() == reflect.Slice && typ.Elem().Kind() != reflect.Uint8 && !isStringList(typ):
		typ, prefix = typ.Elem(), prefix+"["
	}
	return fieldNumber(parent, field) + "," + name + "," + prefix + t.code(typ, existing)
}

// isStringList reports whether a slice, such as ExtraValue, is stored as a message of its own.
func isStringList(typ reflect.Type) bool {
	_, isMessage := typ.MethodByName("MarshalToSizedBuffer")
	return isMessage && typ.Kind() == reflect.Slice && typ.Elem().Kind() == reflect.String
}

// code returns the type code of a single value.
func (t *table) code(typ reflect.Type, existing int) string {
	isCustom := reflect.PointerTo(typ).Implements(reflect.TypeFor[json.Marshaler]())
	switch {
	case isCustom && customCodes[typ.Name()] != "":
		return customCodes[typ.Name()]
	case isCustom && strings.HasPrefix(typ.Name(), "JSONSchemaPropsOr"):
		return "|" + strconv.Itoa(t.message(origin{typ, existing}))
	case isCustom:
		// An encoding that the decoder does not know.
	case typ.Kind() == reflect.Struct:
		return strconv.Itoa(t.message(origin{typ, existing}))
	case isStringList(typ):
		return "l"
	case typ.Kind() == reflect.Slice && typ.Elem().Kind() == reflect.Uint8:
		return "y"
	case scalarCodes[typ.Kind()] != "":
		return scalarCodes[typ.Kind()]
	}
	log.Fatalf("unsupported type %v: add it here and to src/commands/registry/decode/protobuf.rs", typ)
	return ""
}

// storedKinds maps "APIVERSION KIND" to the Go type of each kind that has object metadata.
func storedKinds() map[string]reflect.Type {
	scheme := runtime.NewScheme()
	builder := runtime.NewSchemeBuilder(
		builtin.AddToScheme, crdv1.AddToScheme, crdv1beta1.AddToScheme, aggregatorv1.AddToScheme, aggregatorv1beta1.AddToScheme)
	if err := builder.AddToScheme(scheme); err != nil {
		log.Fatal(err)
	}
	kinds := map[string]reflect.Type{}
	for kind, typ := range scheme.AllKnownTypes() {
		if _, ok := typ.FieldByName("ObjectMeta"); ok && !slices.Contains(transientGroups, kind.Group) {
			kinds[kind.GroupVersion().String()+" "+kind.Kind] = typ
		}
	}
	return kinds
}

func generate(existing existingTable) []byte {
	t := table{existing: existing, byOrigin: map[origin]int{}, byLine: map[string]int{}}
	t.message(origin{reflect.TypeFor[anyKind](), 0})
	kinds := map[string]origin{}
	for name, typ := range storedKinds() {
		kinds[name] = origin{typ, none}
	}
	for name, index := range existing.kinds {
		kinds[name] = origin{kinds[name].typ, index}
	}
	text := []byte(header + "\n")
	for _, name := range slices.Sorted(maps.Keys(kinds)) {
		text = fmt.Appendf(text, "%s %d\n", name, t.message(kinds[name]))
	}
	return fmt.Appendf(text, "\n%s\n", strings.Join(t.lines, "\n"))
}

func write(path string, text []byte) error {
	var file bytes.Buffer
	writer, err := gzip.NewWriterLevel(&file, gzip.BestCompression)
	if err != nil {
		return err
	}
	_, err = writer.Write(text)
	if err := errors.Join(err, writer.Close()); err != nil {
		return err
	}
	return os.WriteFile(path, file.Bytes(), 0o644)
}

func read(path string) ([]byte, error) {
	file, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	reader, err := gzip.NewReader(bytes.NewReader(file))
	if err != nil {
		return nil, err
	}
	return io.ReadAll(reader)
}

func main() {
	log.SetFlags(0)
	checkOnly := flag.Bool("check", false, "compare the file instead of writing it")
	flag.Parse()
	if flag.NArg() != 1 {
		log.Fatal("usage: schema [-check] FILE")
	}
	path := flag.Arg(0)
	existing, err := read(path)
	if err != nil {
		log.Fatal(err)
	}
	text := generate(parse(existing))
	// This compares the text, because the compressed bytes may differ between Go releases.
	if bytes.Equal(text, existing) {
		return
	}
	if *checkOnly {
		log.Fatalf("%s is out of date: run this command without -check", path)
	}
	if err := write(path, text); err != nil {
		log.Fatal(err)
	}
}
