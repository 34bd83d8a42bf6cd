//! `bit`: operations on 32 bits, as Lua `BitOp` documents them (<https://bitop.luajit.org/api.html>).

use super::Arguments;
use mlua::{Lua, MultiValue, Table};

/// The table of the library.
pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    unary(lua, &library, "tobit", |bits| bits)?;
    unary(lua, &library, "bnot", |bits| !bits)?;
    unary(lua, &library, "bswap", u32::swap_bytes)?;
    folding(lua, &library, "band", |left, right| left & right)?;
    folding(lua, &library, "bor", |left, right| left | right)?;
    folding(lua, &library, "bxor", |left, right| left ^ right)?;
    shifting(lua, &library, "lshift", |bits, by| bits << by)?;
    shifting(lua, &library, "rshift", |bits, by| bits >> by)?;
    shifting(lua, &library, "arshift", |bits, by| {
        (bits.cast_signed() >> by).cast_unsigned()
    })?;
    shifting(lua, &library, "rol", u32::rotate_left)?;
    shifting(lua, &library, "ror", u32::rotate_right)?;
    let to_hex = lua.create_function(|lua, values: MultiValue| {
        let mut arguments = Arguments::new(lua, "tohex", values);
        let bits = bits_of(arguments.number()?);
        let digits = bits_of(arguments.number_or(8.0)?).cast_signed();
        Ok(hexadecimal(bits, digits))
    })?;
    library.raw_set("tohex", to_hex)?;
    Ok(library)
}

/// A number modulo 2^32, rounded to the nearest integer, halves to even, as the library does it by adding 2^52 + 2^51.
fn bits_of(number: f64) -> u32 {
    (number + 6_755_399_441_055_744.0).to_bits() as u32
}

fn signed(bits: u32) -> f64 {
    f64::from(bits.cast_signed())
}

fn hexadecimal(bits: u32, digits: i32) -> String {
    let count = digits.unsigned_abs().min(8) as usize;
    let all = if digits < 0 {
        format!("{bits:08X}")
    } else {
        format!("{bits:08x}")
    };
    all[8 - count..].to_owned()
}

fn unary(lua: &Lua, library: &Table, name: &'static str, run: fn(u32) -> u32) -> mlua::Result<()> {
    let function = lua.create_function(move |lua, values: MultiValue| {
        let bits = bits_of(Arguments::new(lua, name, values).number()?);
        Ok(signed(run(bits)))
    })?;
    library.raw_set(name, function)
}

fn folding(
    lua: &Lua,
    library: &Table,
    name: &'static str,
    run: fn(u32, u32) -> u32,
) -> mlua::Result<()> {
    let function = lua.create_function(move |lua, values: MultiValue| {
        let count = values.len();
        let mut arguments = Arguments::new(lua, name, values);
        let mut bits = bits_of(arguments.number()?);
        for _ in 1..count {
            bits = run(bits, bits_of(arguments.number()?));
        }
        Ok(signed(bits))
    })?;
    library.raw_set(name, function)
}

fn shifting(
    lua: &Lua,
    library: &Table,
    name: &'static str,
    run: fn(u32, u32) -> u32,
) -> mlua::Result<()> {
    let function = lua.create_function(move |lua, values: MultiValue| {
        let mut arguments = Arguments::new(lua, name, values);
        let bits = bits_of(arguments.number()?);
        let by = bits_of(arguments.number()?) & 31;
        Ok(signed(run(bits, by)))
    })?;
    library.raw_set(name, function)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_wrap_around_at_32_bits() {
        assert_eq!(bits_of(4_294_967_297.0), 1);
        assert_eq!(bits_of(-1.0), u32::MAX);
        assert_eq!(bits_of(2.5), 2);
        assert_eq!(hexadecimal(255, 4), "00ff");
        assert_eq!(hexadecimal(255, -8), "000000FF");
    }
}
