{{- /* Rules for values that the schema cannot express. */}}
{{- $global := .Values.global }}
{{- $_ := required "global.hub is required: set it to the registry to which you have pushed the images, such as registry.example.com/mesh" $global.hub }}
{{- if and $global.istioNamespace (ne $global.istioNamespace .Release.Namespace) }}
{{- fail (printf "global.istioNamespace is %s, but the namespace of the release is %s" $global.istioNamespace .Release.Namespace) }}
{{- end }}
{{- if has (include "revision" .) .Values.revisionTags }}
{{- fail "revisionTags must not contain the revision itself" }}
{{- end }}
{{- if and .Values.sidecarInjectorWebhook.enableNamespacesByDefault (not (include "isDefault" .)) }}
{{- fail "sidecarInjectorWebhook.enableNamespacesByDefault needs the default revision, or `default` in revisionTags" }}
{{- end }}
{{- if eq .Chart.Name "istiod" }}
{{- if or (eq .Values.profile "remote") .Values.istiodRemote $global.remotePilotAddress $global.configCluster }}
{{- fail "istiodRemote, global.remotePilotAddress and global.configCluster need the chart istiod-remote (istioctl: --set profile=remote)" }}
{{- end }}
{{- else }}
{{- if or (ne .Values.profile "remote") .Values.pilot $global.logging $global.priorityClassName $global.defaultPodDisruptionBudget }}
{{- fail "pilot, global.logging, global.priorityClassName and global.defaultPodDisruptionBudget need the chart istiod: no control plane runs in a remote cluster" }}
{{- end }}
{{- $_ := required "global.multiCluster.clusterName is required: set it to the name by which the control plane knows this cluster" $global.multiCluster.clusterName }}
{{- $_ := required "global.remotePilotAddress is required: set it to the IP address or host name of the control plane" $global.remotePilotAddress }}
{{- if and .Values.meshConfig (not $global.configCluster) }}
{{- fail "meshConfig needs global.configCluster: the control plane reads it only from its config cluster" }}
{{- end }}
{{- end }}
