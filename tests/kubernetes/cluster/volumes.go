// Default StorageClass of the cluster. Its volumes are folders in memory.

package main

import (
	"context"
	"log"
	"os"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
)

const storageClass = "memory"

func startVolumes(ctx context.Context, client *kubernetes.Clientset) {
	must(client.StorageV1().StorageClasses().Create(ctx, &storagev1.StorageClass{
		ObjectMeta:  metav1.ObjectMeta{Name: storageClass, Annotations: map[string]string{"storageclass.kubernetes.io/is-default-class": "true"}},
		Provisioner: "tests/memory",
	}, metav1.CreateOptions{}))
	factory := informers.NewSharedInformerFactory(client, 0)
	must(factory.Core().V1().PersistentVolumeClaims().Informer().AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc: func(object any) {
			claim := object.(*corev1.PersistentVolumeClaim)
			if class := claim.Spec.StorageClassName; class != nil && *class == storageClass {
				report(provision(ctx, client, claim))
			}
		},
		DeleteFunc: func(object any) {
			if claim, known := object.(*corev1.PersistentVolumeClaim); known {
				report(os.RemoveAll(volumePath(claim)))
				report(client.CoreV1().PersistentVolumes().Delete(ctx, string(claim.UID), metav1.DeleteOptions{}))
			}
		},
	}))
	factory.Start(ctx.Done())
}

// provision creates a local volume, to which the kubelet applies fsGroup as it does to a disk.
func provision(ctx context.Context, client *kubernetes.Clientset, claim *corev1.PersistentVolumeClaim) error {
	if err := os.MkdirAll(volumePath(claim), 0o755); err != nil {
		return err
	}
	anyNode := corev1.NodeSelectorRequirement{Key: corev1.LabelHostname, Operator: corev1.NodeSelectorOpExists}
	_, err := client.CoreV1().PersistentVolumes().Create(ctx, &corev1.PersistentVolume{
		ObjectMeta: metav1.ObjectMeta{Name: string(claim.UID)},
		Spec: corev1.PersistentVolumeSpec{
			StorageClassName:       storageClass,
			Capacity:               claim.Spec.Resources.Requests,
			AccessModes:            claim.Spec.AccessModes,
			ClaimRef:               &corev1.ObjectReference{Namespace: claim.Namespace, Name: claim.Name, UID: claim.UID},
			PersistentVolumeSource: corev1.PersistentVolumeSource{Local: &corev1.LocalVolumeSource{Path: volumePath(claim)}},
			NodeAffinity: &corev1.VolumeNodeAffinity{Required: &corev1.NodeSelector{
				NodeSelectorTerms: []corev1.NodeSelectorTerm{{MatchExpressions: []corev1.NodeSelectorRequirement{anyNode}}},
			}},
		},
	}, metav1.CreateOptions{})
	return err
}

func volumePath(claim *corev1.PersistentVolumeClaim) string {
	return state + "/volumes/" + string(claim.UID)
}

func report(err error) {
	if err != nil {
		log.Printf("volumes: %v", err)
	}
}
