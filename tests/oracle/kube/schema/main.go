// Command schema generates the table with which `bramble registry` decodes Kubernetes objects.
// The format is described in src/commands/registry/schema.rs. Run it in tests/oracle/kube:
//
//	go run ./schema ../../../src/commands/registry/schema.gz          writes the table
//	go run ./schema -check ../../../src/commands/registry/schema.gz   fails if the table is out of date
//
// The field names, numbers and types come, by reflection, from the Kubernetes authors' Go modules
// k8s.io/api, k8s.io/apimachinery, k8s.io/apiextensions-apiserver and k8s.io/kube-aggregator
// (Apache-2.0), at the version in go.mod. The table holds no code or comments from them.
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

// table collects one line per message. Messages with equal fields share a line.
type table struct {
	lines  []string
	byType map[reflect.Type]int
	byLine map[string]int
}

// message returns the index of a struct's line, and adds the line if necessary.
func (t *table) message(typ reflect.Type) int {
	if index, ok := t.byType[typ]; ok {
		return index
	}
	// The index is reserved first, because a message may contain itself.
	index := len(t.lines)
	t.lines = append(t.lines, "")
	t.byType[typ] = index
	var fields []string
	for field := range typ.Fields() {
		// The type is stored in the envelope.
		if field.Type != reflect.TypeFor[metav1.TypeMeta]() {
			fields = append(fields, t.field(typ, field))
		}
	}
	line := strings.Join(fields, " ")
	if equal, ok := t.byLine[line]; ok && index == len(t.lines)-1 {
		t.lines, index = t.lines[:index], equal
	}
	t.lines[index], t.byLine[line], t.byType[typ] = line, index, index
	return index
}

// field describes a field as NUMBER,NAME,TYPE.
func (t *table) field(parent reflect.Type, field reflect.StructField) string {
	wire := strings.Split(field.Tag.Get("protobuf"), ",")
	options := strings.Split(field.Tag.Get("json"), ",")
	name, options := options[0], options[1:]
	if len(wire) < 2 || name == "-" || slices.Contains(options, "string") {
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
	return wire[1] + "," + name + "," + prefix + t.code(typ)
}

// isStringList reports whether a slice, such as ExtraValue, is stored as a message of its own.
func isStringList(typ reflect.Type) bool {
	_, isMessage := typ.MethodByName("MarshalToSizedBuffer")
	return isMessage && typ.Kind() == reflect.Slice && typ.Elem().Kind() == reflect.String
}

// code returns the type code of a single value.
func (t *table) code(typ reflect.Type) string {
	isCustom := reflect.PointerTo(typ).Implements(reflect.TypeFor[json.Marshaler]())
	switch {
	case isCustom && customCodes[typ.Name()] != "":
		return customCodes[typ.Name()]
	case isCustom && strings.HasPrefix(typ.Name(), "JSONSchemaPropsOr"):
		return "|" + strconv.Itoa(t.message(typ))
	case isCustom:
		// An encoding that the decoder does not know.
	case typ.Kind() == reflect.Struct:
		return strconv.Itoa(t.message(typ))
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

func generate() []byte {
	t := table{byType: map[reflect.Type]int{}, byLine: map[string]int{}}
	t.message(reflect.TypeFor[anyKind]())
	text := []byte(header + "\n")
	kinds := storedKinds()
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

// check compares the text, because the compressed bytes may differ between Go releases.
func check(path string, text []byte) error {
	file, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	reader, err := gzip.NewReader(bytes.NewReader(file))
	if err != nil {
		return err
	}
	stored, err := io.ReadAll(reader)
	if err == nil && !bytes.Equal(stored, text) {
		return fmt.Errorf("%s is out of date: run this command without -check", path)
	}
	return err
}

func main() {
	log.SetFlags(0)
	checkOnly := flag.Bool("check", false, "compare the file instead of writing it")
	flag.Parse()
	if flag.NArg() != 1 {
		log.Fatal("usage: schema [-check] FILE")
	}
	action := write
	if *checkOnly {
		action = check
	}
	if err := action(flag.Arg(0), generate()); err != nil {
		log.Fatal(err)
	}
}
