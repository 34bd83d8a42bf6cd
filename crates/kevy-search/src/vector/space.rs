//! The formats of vectors, and the distances between them.
//!
//! Searching is bound by memory bandwidth, so each vector also has a *code* with one byte for each dimension.
//! A code records its own rounding error. That tells when an estimate from codes is too coarse, and gives a
//! lower bound on the distance. All distances in results are computed from the original vectors.

use simsimd::SpatialSimilarity;

/// The dimensions that are converted to `f32` at a time.
const BLOCK: usize = 128;
/// A quantized vector (a code) starts with the four numbers of its [`Header`].
const HEADER_BYTES: usize = 16;
/// A distance between quantized vectors is used if its expected error is at most this fraction of the squared Euclidean distance.
const ESTIMATE_TOLERANCE: f32 = 0.005;
/// This fraction of a vector's length is added to its quantization error, to cover the rounding of `f32` arithmetic.
const ARITHMETIC_ERROR: f64 = 0.001;
const LARGEST_FLOAT16: f64 = 65504.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Element {
    Float64,
    Float32,
    Float16,
    BFloat16,
    Int8,
    Uint8,
}

impl Element {
    pub(crate) const NAMES: &[(&str, Self)] = &[
        ("FLOAT64", Self::Float64),
        ("FLOAT32", Self::Float32),
        ("FLOAT16", Self::Float16),
        ("BFLOAT16", Self::BFloat16),
        ("INT8", Self::Int8),
        ("UINT8", Self::Uint8),
    ];

    fn bytes(self) -> usize {
        match self {
            Self::Float64 => 8,
            Self::Float32 => 4,
            Self::Float16 | Self::BFloat16 => 2,
            Self::Int8 | Self::Uint8 => 1,
        }
    }

    /// Appends the nearest value of this type.
    pub(crate) fn push(self, number: f64, blob: &mut Vec<u8>) {
        match self {
            Self::Float64 => blob.extend(number.to_le_bytes()),
            Self::Float32 => blob.extend((number as f32).to_le_bytes()),
            Self::Float16 => blob.extend(simsimd::f16::from_f32(number as f32).0.to_le_bytes()),
            Self::BFloat16 => blob.extend(simsimd::bf16::from_f32(number as f32).0.to_le_bytes()),
            Self::Int8 => blob.push(number.round() as i8 as u8),
            Self::Uint8 => blob.push(number.round() as u8),
        }
    }

    /// Converts `blob` to `f32` at the start of `out`. On some processors, the SIMD routines for 16-bit floats would sum them
    /// imprecisely.
    fn widen<'a>(self, blob: &[u8], out: &'a mut [f32]) -> &'a [f32] {
        fn convert<'a, const N: usize>(
            blob: &[u8],
            out: &'a mut [f32],
            read: impl Fn([u8; N]) -> f32,
        ) -> &'a [f32] {
            for (number, bytes) in out.iter_mut().zip(blob.as_chunks().0) {
                *number = read(*bytes);
            }
            &out[..blob.len() / N]
        }
        match self {
            Self::Float64 => convert(blob, out, |bytes| f64::from_le_bytes(bytes) as f32),
            Self::Float32 => convert(blob, out, f32::from_le_bytes),
            Self::Float16 => convert(blob, out, |bytes| {
                // Move the sign and the other bits into place, then correct the exponent's bias from 15 to 127.
                let bits = u32::from(u16::from_le_bytes(bytes));
                f32::from_bits(((bits & 0x8000) << 16) | ((bits & 0x7fff) << 13))
                    * (1u128 << 112) as f32
            }),
            Self::BFloat16 => convert(blob, out, |[low, high]| {
                f32::from_le_bytes([0, 0, low, high])
            }),
            Self::Int8 => convert(blob, out, |[byte]| f32::from(byte as i8)),
            Self::Uint8 => convert(blob, out, |[byte]| f32::from(byte)),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Metric {
    /// The squared Euclidean distance.
    L2,
    /// One minus the inner product.
    InnerProduct,
    /// One minus the cosine.
    Cosine,
}

impl Metric {
    pub(crate) const NAMES: &[(&str, Self)] = &[
        ("L2", Self::L2),
        ("IP", Self::InnerProduct),
        ("COSINE", Self::Cosine),
    ];
}

/// A vector as clients send it (`blob`), and quantized to one byte per dimension (`code`).
#[derive(Clone, Debug)]
pub(crate) struct Vector {
    blob: Vec<u8>,
    code: Vec<i8>,
}

impl Vector {
    pub(super) fn view(&self) -> View<'_> {
        View {
            blob: &self.blob,
            code: &self.code,
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) blob: &'a [u8],
    pub(super) code: &'a [i8],
}

/// Describes a quantized vector, whose elements are its bytes times `scale`. With [`Metric::Cosine`], it approximates the original
/// vector scaled to length 1.
struct Header {
    scale: f32,
    /// The squared length of the quantized vector.
    square: f32,
    /// A bound on the Euclidean distance between the quantized vector and the one that it approximates.
    error: f32,
    /// The squared length of the original vector.
    blob_square: f32,
}

impl Header {
    #[inline]
    fn of(code: &[i8]) -> Self {
        let numbers = code[..HEADER_BYTES].as_chunks::<4>().0;
        let number = |position: usize| f32::from_le_bytes(numbers[position].map(i8::cast_unsigned));
        Self {
            scale: number(0),
            square: number(1),
            error: number(2),
            blob_square: number(3),
        }
    }
}

/// What all vectors of a field have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Space {
    pub(crate) element: Element,
    pub(crate) dimensions: usize,
    pub(crate) metric: Metric,
}

impl Space {
    pub(crate) fn blob_bytes(&self) -> usize {
        self.dimensions * self.element.bytes()
    }

    pub(super) fn code_bytes(&self) -> usize {
        HEADER_BYTES + self.dimensions
    }

    /// Returns `None` if the blob has the wrong size, or a number that is not finite.
    pub(crate) fn encode(&self, blob: &[u8]) -> Option<Vector> {
        if blob.len() != self.blob_bytes() {
            return None;
        }
        let mut numbers = vec![0.0; self.dimensions];
        self.element.widen(blob, &mut numbers);
        // The bits of absolute values are ordered like the values, with NaN above infinity.
        let largest = f64::from(f32::from_bits(
            numbers
                .iter()
                .map(|number| number.abs().to_bits())
                .fold(0, u32::max),
        ));
        if !largest.is_finite() || (self.element == Element::Float16 && largest > LARGEST_FLOAT16) {
            return None;
        }
        let step = largest / f64::from(i8::MAX);
        let steps_per_unit = step.recip();
        let mut code = vec![0; self.code_bytes()];
        let (mut square, mut code_square, mut error_square) = (0.0, 0.0, 0.0);
        for (byte, number) in code[HEADER_BYTES..].iter_mut().zip(numbers) {
            let steps = f64::from(number) * steps_per_unit;
            *byte = (steps + 0.5f64.copysign(steps)) as i8;
            square += steps * steps;
            code_square += f64::from(*byte).powi(2);
            error_square += (steps - f64::from(*byte)).powi(2);
        }
        // For a zero vector, `error` becomes NaN. Every comparison with NaN is false, so exact distances are used for that vector.
        let scale = if self.metric == Metric::Cosine {
            square.sqrt().recip()
        } else {
            step
        };
        let error = scale * (error_square.sqrt() + ARITHMETIC_ERROR * square.sqrt());
        let header = [
            scale,
            scale * scale * code_square,
            error,
            self.sum(blob, blob, f32::dot),
        ];
        let header = header.map(|number| (number as f32).to_le_bytes().map(u8::cast_signed));
        code[..HEADER_BYTES].copy_from_slice(header.as_flattened());
        Some(Vector {
            blob: blob.to_vec(),
            code,
        })
    }

    /// The exact distance. It is never NaN.
    pub(super) fn distance(&self, a: View<'_>, b: View<'_>) -> f64 {
        if self.element == Element::Float64 {
            return self.double_distance(a.blob, b.blob);
        }
        let distance = match self.metric {
            Metric::L2 => self.sum(a.blob, b.blob, f32::l2sq),
            Metric::InnerProduct => 1.0 - self.sum(a.blob, b.blob, f32::dot),
            Metric::Cosine => {
                let squares = f64::from(Header::of(a.code).blob_square)
                    * f64::from(Header::of(b.code).blob_square);
                cosine_distance(self.sum(a.blob, b.blob, f32::dot), squares)
            }
        };
        if distance.is_nan() {
            f64::INFINITY
        } else {
            f64::from(distance as f32)
        }
    }

    /// The squared Euclidean distance, and the squared length of `a`. With [`Metric::Cosine`], both vectors count as of length 1.
    pub(super) fn gap(&self, a: View<'_>, b: View<'_>) -> (f64, f64) {
        if self.metric == Metric::Cosine {
            return (2.0 * self.distance(a, b), 1.0);
        }
        (
            self.sum(a.blob, b.blob, f32::l2sq),
            Header::of(a.code).blob_square.into(),
        )
    }

    /// Computes a dot product or a squared distance in `f32`, by summing the SIMD routine `kernel` over blocks of both vectors.
    fn sum(&self, a: &[u8], b: &[u8], kernel: fn(&[f32], &[f32]) -> Option<f64>) -> f64 {
        let (mut left, mut right) = ([0.0; BLOCK], [0.0; BLOCK]);
        let block_bytes = BLOCK * self.element.bytes();
        let mut sum = 0.0;
        for (a, b) in a.chunks(block_bytes).zip(b.chunks(block_bytes)) {
            sum += kernel(
                self.element.widen(a, &mut left),
                self.element.widen(b, &mut right),
            )
            .expect("the vectors have one size");
        }
        f64::from(sum as f32)
    }

    fn double_distance(&self, a: &[u8], b: &[u8]) -> f64 {
        let [a, b] = [a, b].map(|blob| {
            blob.as_chunks()
                .0
                .iter()
                .copied()
                .map(f64::from_le_bytes)
                .collect::<Vec<_>>()
        });
        let dot = |a, b| f64::dot(a, b).expect("the vectors have one size");
        match self.metric {
            Metric::L2 => f64::l2sq(&a, &b).expect("the vectors have one size"),
            Metric::InnerProduct => 1.0 - dot(&a, &b),
            Metric::Cosine => cosine_distance(dot(&a, &b), dot(&a, &a) * dot(&b, &b)),
        }
    }

    /// The distance between two quantized vectors. Returns `None` if they are so close that the quantization error would matter.
    #[inline]
    pub(super) fn estimate(&self, a: &[i8], b: &[i8]) -> Option<f32> {
        let (a, b, product) = multiply(a, b);
        let square = a.square + b.square - 2.0 * product;
        // Independent rounding errors change `square` by about `2 * sqrt(square * noise / dimensions)`.
        let noise = a.error * a.error + b.error * b.error;
        let is_precise =
            square * self.dimensions as f32 > noise * (2.0 / ESTIMATE_TOLERANCE).powi(2);
        (is_precise && square.is_finite()).then_some(match self.metric {
            Metric::L2 => square,
            Metric::InnerProduct => 1.0 - product,
            Metric::Cosine => square / 2.0,
        })
    }

    /// Whether two quantized vectors prove that the exact distance of their originals exceeds `limit`.
    #[inline]
    pub(super) fn is_beyond(&self, a: &[i8], b: &[i8], limit: f64) -> bool {
        let (a, b, product) = multiply(a, b);
        let bound = if self.metric == Metric::InnerProduct {
            // This follows from the Cauchy-Schwarz inequality, and the other bound from the triangle inequality.
            1.0 - (product
                + a.error * b.square.sqrt()
                + b.error * a.square.sqrt()
                + a.error * b.error)
        } else {
            let gap = ((a.square + b.square - 2.0 * product).sqrt() - a.error - b.error).max(0.0);
            gap * gap
                * if self.metric == Metric::Cosine {
                    0.5
                } else {
                    1.0
                }
        };
        bound.is_finite() && f64::from(bound.next_down()) > limit
    }
}

/// The headers of two quantized vectors, and their inner product.
#[inline]
fn multiply(a: &[i8], b: &[i8]) -> (Header, Header, f32) {
    let product = i8::dot(&a[HEADER_BYTES..], &b[HEADER_BYTES..]).expect("the codes have one size");
    let (a, b) = (Header::of(a), Header::of(b));
    let product = product as f32 * (a.scale * b.scale);
    (a, b, product)
}

/// A zero vector counts as orthogonal to all others.
fn cosine_distance(product: f64, squares: f64) -> f64 {
    if squares == 0.0 {
        1.0
    } else {
        (1.0 - product / squares.sqrt()).clamp(0.0, 2.0)
    }
}
