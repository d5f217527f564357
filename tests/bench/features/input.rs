//! Generates a store's contents from a seed: Kubernetes objects in protobuf, in ten namespaces.

use std::ops::Range;

use bramble::pb::etcdserverpb::PutRequest;
use prost::encoding::uint64;

use crate::support::kubernetes::objects::field;
use crate::support::random::Random;
use crate::support::requests::put;

/// A small key that is written last and sorts last, and therefore ends a range and a watch.
pub const LAST_KEY: &str = "/~last";
/// The namespace that the rows export, mirror and delete. It has a tenth of the objects.
pub const NAMESPACE: &str = "team-0";
/// The puts in one transaction.
pub const BATCH: usize = 100;

const NAMESPACES: usize = 10;
const LEASES: usize = 8;
const CREATED_SECS: u64 = 1_700_000_000;
/// Far more than gzip's window, so that slices of the pools compress no better than fresh data.
const POOL_BYTES: usize = 1 << 20;
const VOCABULARY: usize = 2000;

/// The number and the size of the objects.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// 1,000 ConfigMaps, Deployments and Secrets with 3 MB.
    Small,
    /// 33,000 of them with 100 MB.
    Large,
    /// 200,000 ConfigMaps of about 100 bytes.
    Many,
}

impl Shape {
    pub const ALL: [Shape; 3] = [Shape::Small, Shape::Large, Shape::Many];

    pub fn name(self) -> &'static str {
        match self {
            Shape::Small => "small",
            Shape::Large => "large",
            Shape::Many => "many",
        }
    }

    fn objects(self) -> usize {
        match self {
            Shape::Small => 1000,
            Shape::Large => 33_000,
            Shape::Many => 200_000,
        }
    }
}

/// The contents of a store.
pub struct Input {
    pub shape: Shape,
    /// Every key once, in the order of the writes.
    pub puts: Vec<PutRequest>,
    /// The size of all keys and values.
    pub bytes: usize,
}

impl Input {
    pub fn generate(shape: Shape, seed: u64) -> Input {
        let mut generator = Generator::new(seed);
        let mut puts = Vec::from_iter((0..NAMESPACES).map(|number| namespace(number, false)));
        puts.extend((0..LEASES).map(|number| generator.lease(number)));
        puts.extend((0..shape.objects()).map(|number| generator.object(shape, number)));
        puts.push(put(LAST_KEY, "end"));
        let bytes = puts.iter().map(size).sum();
        Input { shape, puts, bytes }
    }

    /// The puts whose keys contain `part`.
    pub fn matching(&self, part: &str) -> Vec<&PutRequest> {
        let matches = |put: &&PutRequest| str::from_utf8(&put.key).unwrap().contains(part);
        self.puts.iter().filter(matches).collect()
    }

    /// The objects in [`NAMESPACE`].
    pub fn in_namespace(&self) -> Vec<&PutRequest> {
        self.matching(&format!("/{NAMESPACE}/"))
    }

    /// The revision of a store that has loaded the input. An empty store has revision 1.
    pub fn revision(&self) -> i64 {
        1 + self.puts.len().div_ceil(BATCH) as i64
    }
}

/// The bytes of a put's key and value.
pub fn size(put: &PutRequest) -> usize {
    put.key.len() + put.value.len()
}

/// The Namespace with this number. That of [`NAMESPACE`] is 0.
pub fn namespace(number: usize, is_terminating: bool) -> PutRequest {
    let name = format!("team-{number}");
    let mut metadata = [field(1, &*name), field(5, format!("{number:036}"))].concat();
    if is_terminating {
        metadata.extend(time(9, jiff::Timestamp::now().as_second().unsigned_abs()));
    }
    put(format!("/registry/namespaces/{name}"), envelope("v1", "Namespace", field(1, metadata)))
}

/// The random contents of objects. The field numbers are those of k8s.io/api.
struct Generator {
    random: Random,
    /// Lines of words.
    text: Vec<u8>,
    /// Bytes that do not compress.
    noise: Vec<u8>,
}

impl Generator {
    fn new(seed: u64) -> Generator {
        let mut random = Random::from_seed(seed);
        let mut word = |_| {
            let letters = 3 + random.below(8);
            Vec::from_iter((0..letters).map(|_| b'a' + random.below(26) as u8))
        };
        let words = Vec::from_iter((0..VOCABULARY).map(&mut word));
        let mut text = Vec::new();
        while text.len() < POOL_BYTES {
            text.extend(&words[random.below(VOCABULARY as u64) as usize]);
            text.push(if random.below(8) == 0 { b'\n' } else { b' ' });
        }
        Generator { noise: random.bytes(POOL_BYTES), text, random }
    }

    /// A range of a pool, whose length is within half of `mean`.
    fn span(&mut self, mean: usize) -> Range<usize> {
        let length = mean / 2 + self.random.below(mean as u64) as usize;
        let start = self.random.below((POOL_BYTES - length) as u64) as usize;
        start..start + length
    }

    fn text(&mut self, mean: usize) -> Vec<u8> {
        let span = self.span(mean);
        self.text[span].to_vec()
    }

    fn noise(&mut self, mean: usize) -> Vec<u8> {
        let span = self.span(mean);
        self.noise[span].to_vec()
    }

    fn metadata(&mut self, namespace: &str, name: &str) -> Vec<u8> {
        let uid = format!("{:016x}-0000-{:014x}", self.random.next(), self.random.next() >> 8);
        [field(1, name), field(3, namespace), field(5, uid), time(8, CREATED_SECS)].concat()
    }

    fn lease(&mut self, number: usize) -> PutRequest {
        let name = format!("holder-{number}");
        let metadata = field(1, self.metadata("kube-system", &name));
        let raw = [metadata, field(2, field(1, self.text(350)))].concat();
        let value = envelope("coordination.k8s.io/v1", "Lease", raw);
        put(format!("/registry/leases/kube-system/{name}"), value)
    }

    fn object(&mut self, shape: Shape, number: usize) -> PutRequest {
        let namespace = format!("team-{}", number % NAMESPACES);
        let name = format!("{:05x}-{number}", self.random.below(1 << 20));
        let mut metadata = self.metadata(&namespace, &name);
        if shape != Shape::Many {
            metadata.extend(pair(11, "app.kubernetes.io/name", &*name));
            metadata.extend(pair(12, "example.com/description", self.text(200)));
        }
        let (version, kind, body) = match (shape, number / NAMESPACES % 5) {
            (Shape::Many, _) => ("v1", "ConfigMap", pair(2, "key", self.text(12))),
            (_, 0 | 1) => ("v1", "ConfigMap", pair(2, "settings.conf", self.text(2600))),
            (_, 2 | 3) => ("apps/v1", "Deployment", self.deployment_spec(&name)),
            _ => ("v1", "Secret", pair(2, "tls.key", self.noise(2600))),
        };
        let key = format!("/registry/{}s/{namespace}/{name}", kind.to_lowercase());
        put(key, envelope(version, kind, [field(1, metadata), body].concat()))
    }

    /// A spec with many short fields.
    fn deployment_spec(&mut self, name: &str) -> Vec<u8> {
        let mut container = [field(1, "app"), field(2, format!("example.com/{name}:1"))].concat();
        for number in 0..20 + self.random.below(40) {
            container.extend(pair(7, &format!("SETTING_{number}"), self.text(47)));
        }
        let template = [field(1, pair(11, "app", name)), field(2, field(2, container))].concat();
        field(2, [field(2, pair(1, "app", name)), field(3, template)].concat())
    }
}

/// An entry of a map, or another message that has a name and a value.
fn pair(tag: u32, name: &str, value: impl Into<Vec<u8>>) -> Vec<u8> {
    field(tag, [field(1, name), field(2, value)].concat())
}

fn time(tag: u32, seconds: u64) -> Vec<u8> {
    let mut time = Vec::new();
    uint64::encode(1, &seconds, &mut time);
    field(tag, time)
}

fn envelope(version: &str, kind: &str, raw: Vec<u8>) -> Vec<u8> {
    [b"k8s\0".to_vec(), pair(1, version, kind), field(2, raw)].concat()
}
