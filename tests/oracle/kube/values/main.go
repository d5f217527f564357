// Command values writes test values with kube-apiserver's own serializer, compression and encryption.
// Run it in tests/oracle/kube:
//
//	go run ./values ../../compat/fixtures/kubernetes-1.38-values
//
// Each file is the stored value of an object, and is named OBJECT.WRAPPING. Each provider's key is
// called "one", and has 32 bytes of the value 1.
package main

import (
	"bytes"
	"context"
	"crypto/aes"
	"log"
	"os"
	"path/filepath"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apiserver/pkg/storage/value"
	"k8s.io/apiserver/pkg/storage/value/compression"
	aestransformer "k8s.io/apiserver/pkg/storage/value/encrypt/aes"
	"k8s.io/apiserver/pkg/storage/value/encrypt/identity"
	"k8s.io/apiserver/pkg/storage/value/encrypt/secretbox"
)

// maxCompressedBytes is the size of the largest value that kube-apiserver compresses.
const maxCompressedBytes = 1472 << 10

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}

func encode(object runtime.Object, kind string) []byte {
	object.GetObjectKind().SetGroupVersionKind(corev1.SchemeGroupVersion.WithKind(kind))
	return must(runtime.Encode(protobuf.NewSerializer(nil, nil), object))
}

// volume is a PersistentVolume of k3s's provisioner, on an SSD.
func volume() []byte {
	annotations := map[string]string{
		"pv.kubernetes.io/provisioned-by": "rancher.io/local-path",
		"note":                            strings.Repeat("photos ", 200),
	}
	directory := &corev1.LocalVolumeSource{Path: "/mnt/ssd/pvc-1_shop_data"}
	return encode(&corev1.PersistentVolume{
		ObjectMeta: metav1.ObjectMeta{Name: "pvc-1", UID: "volume", Annotations: annotations},
		Spec: corev1.PersistentVolumeSpec{
			PersistentVolumeSource: corev1.PersistentVolumeSource{Local: directory},
			ClaimRef:               &corev1.ObjectReference{Namespace: "shop", Name: "data"},
		},
	}, "PersistentVolume")
}

func secret() []byte {
	return encode(&corev1.Secret{
		ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "db", UID: "secret"},
		Data:       map[string][]byte{"password": bytes.Repeat([]byte("hunter2"), 200)},
	}, "Secret")
}

// pod is a Pod in its grace period.
func pod() []byte {
	return encode(&corev1.Pod{ObjectMeta: metav1.ObjectMeta{
		Namespace:         "shop",
		Name:              "web",
		DeletionTimestamp: new(metav1.NewTime(time.Unix(1_800_000_000, 0))),
		Annotations:       map[string]string{"note": strings.Repeat("web ", 300)},
	}}, "Pod")
}

// largest is a custom resource of maxCompressedBytes.
func largest() []byte {
	const start, end = `{"kind":"Cart","spec":"`, `"}`
	return []byte(start + strings.Repeat("x", maxCompressedBytes-len(start)-len(end)) + end)
}

func compressing(encryption value.Transformer) value.Transformer {
	return compression.WithCompression(encryption, compression.Rule{Algorithm: compression.AlgorithmDeflate}, schema.GroupResource{})
}

func provider(kind string, cipher value.Transformer) value.Transformer {
	prefix := []byte("k8s:enc:" + kind + ":v1:one:")
	return value.NewPrefixTransformers(nil, value.PrefixTransformer{Prefix: prefix, Transformer: cipher})
}

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 {
		log.Fatal("usage: values DIRECTORY")
	}
	key := bytes.Repeat([]byte{1}, 32)
	block := must(aes.NewCipher(key))
	plain := identity.NewEncryptCheckTransformer()
	compressed := compressing(plain)
	aescbc := compressing(provider("aescbc", aestransformer.NewCBCTransformer(block)))
	aesgcm := compressing(provider("aesgcm", must(aestransformer.NewGCMTransformer(block))))
	box := compressing(provider("secretbox", secretbox.NewSecretboxTransformer([32]byte(key))))
	const volumeKey, secretKey = "/registry/persistentvolumes/pvc-1", "/registry/secrets/shop/db"
	for _, file := range []struct {
		name, key string
		object    []byte
		wrapping  value.Transformer
	}{
		{"volume.plain", volumeKey, volume(), plain},
		{"volume.compressed", volumeKey, volume(), compressed},
		{"volume.aescbc", volumeKey, volume(), aescbc},
		{"volume.aesgcm", volumeKey, volume(), aesgcm},
		{"volume.secretbox", volumeKey, volume(), box},
		{"secret.compressed", secretKey, secret(), compressed},
		{"secret.aescbc", secretKey, secret(), aescbc},
		{"pod.compressed", "", pod(), compressed},
		{"largest.compressed", "", largest(), compressed},
		// DEFLATE cannot shrink this one, so its frame holds it as it is.
		{"tiny.compressed", "", []byte(`{"kind":"Cart"}`), compressed},
	} {
		stored := must(file.wrapping.TransformToStorage(context.Background(), file.object, value.DefaultContext(file.key)))
		if err := os.WriteFile(filepath.Join(os.Args[1], file.name), stored, 0o644); err != nil {
			log.Fatal(err)
		}
	}
}
