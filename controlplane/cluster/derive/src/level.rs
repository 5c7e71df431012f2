//! Writes implementations of `Level`.

use proc_macro::TokenStream;
use quote::quote;
use syn::punctuated::Punctuated;
use syn::{Data, DeriveInput, Error, Ident, Result, Token};

use crate::attribute;

pub fn derive(DeriveInput { ident: name, attrs, data, .. }: &DeriveInput) -> Result<TokenStream> {
    let Data::Struct(data) = data else { return Err(Error::new_spanned(name, "only structs derive their level")) };
    let first = match attribute(attrs, "first_level") {
        Some(list) => list.parse_args_with(Punctuated::<Ident, Token![,]>::parse_terminated)?,
        None => Punctuated::new(),
    };
    let (mut of_members, mut of_agents) = (Vec::new(), Vec::new());
    for field in &data.fields {
        let field_name = field.ident.as_ref();
        let Some(rule) = attribute(&field.attrs, "level") else {
            if first.iter().any(|listed| Some(listed) == field_name) {
                continue;
            }
            return Err(Error::new_spanned(field_name, "a new field needs a feature level: #[level(LEVEL)]"));
        };
        let value = quote!(&self.#field_name);
        let (mut since, mut of_parts) = (None, quote!(crate::level::FIRST));
        rule.parse_nested_meta(|item| {
            if item.path.is_ident("inside") {
                of_parts = quote!(self.#field_name.level());
            } else if item.path.is_ident("by") {
                let function: Ident = item.value()?.parse()?;
                of_parts = quote!(crate::model::levels::rules::#function(#value));
            } else if item.path.is_ident("agent") {
                let level: Ident = item.value()?.parse()?;
                of_agents.push(match level == "FIRST" {
                    true => quote!(crate::level::FIRST),
                    false => quote!(crate::model::levels::rules::unless_default(#value, || crate::level::#level)),
                });
            } else {
                since = Some(item.path);
            }
            Ok(())
        })?;
        of_members.push(match since {
            Some(level) => {
                quote!(crate::model::levels::rules::unless_default(#value, || #of_parts.max(crate::level::#level)))
            }
            None => of_parts,
        });
    }
    if !of_agents.is_empty() && of_agents.len() != of_members.len() {
        return Err(Error::new_spanned(name, "each #[level] of this struct needs `agent = LEVEL`"));
    }
    let agent_level = (!of_agents.is_empty()).then(|| {
        quote! {
            impl #name {
                /// Returns the lowest level of an agent that acts on every field.
                pub(crate) fn agent_level(&self) -> u32 {
                    crate::level::FIRST #(.max(#of_agents))*
                }
            }
        }
    });
    let implementation = quote! {
        impl crate::level::Level for #name {
            fn level(&self) -> u32 {
                crate::level::FIRST #(.max(#of_members))*
            }
        }
        #agent_level
    };
    Ok(implementation.into())
}
